//! Runs the commands of one HTTP request, as a new client without a socket.
//!
//! ```text
//! JSON ─▶ JsonCommands ─▶ RESP in the client's buffer ─▶ the loop of every client ─▶ JsonReplies ─▶ JSON
//! ```
//!
//! So tokens, renamed commands, `SLOWLOG`, `MONITOR` and the statistics treat these commands like any others. The client
//! isn't in the list of clients, because it is no connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::BytesMut;
use jumpgate_commands::args::Args;
use jumpgate_commands::command::{self, Command};
use jumpgate_commands::connection::{ConnectionCommand, LocalCommand, SessionCommand};
use jumpgate_commands::keyspace::KeyspaceCommand;
use jumpgate_commands::renames::Resolved;
use jumpgate_commands::table::{Handler, Spec};
use jumpgate_types::api::{KeySpace, Outcome};
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Words};
use tokio::runtime::Handle;

use super::memory::READ_BYTES;
use super::{Client, KeepOpen};
use crate::pool::Charge;
use crate::redis::connection::session::Admission;
use crate::redis::execution::{GROUP_BYTES_MAX, ServerState};
use crate::redis::inspection::Listed;
use crate::redis::protocol::{JsonCommand, JsonCommands, JsonReplies};
use crate::redis::{Port, Role};
use crate::service::BoxFuture;
use crate::shared::json_commands::{CommandError, CommandRequest, CommandRunner, Form, JsonAnswer};

/// Reading so many bytes of JSON counts as one part of long work.
const JSON_BYTES_PER_PART: usize = 64;

type Answer = Result<JsonAnswer, CommandError>;

/// What a client has in the place of a socket.
pub(super) struct HttpRequest {
    pub(super) replies: JsonReplies,
    has_script: bool,
}

/// A request under way.
///
/// Its work can't simply be dropped: a blocking command has to leave its primary's queue, and a write has to give back its
/// number. So the client is killed, and ends in a task of its own.
struct Running {
    work: Option<BoxFuture<'static, Option<Answer>>>,
    listed: Arc<Listed>,
}

impl CommandRunner for ServerState {
    fn run(self: Arc<Self>, request: CommandRequest) -> BoxFuture<'static, Answer> {
        let CommandRequest { shared, json, charge, form, space, peer, .. } = request;
        let port = if space == KeySpace::Main { Port::Cluster } else { Port::Standalone };
        let replies = JsonReplies::new(form, request.wants_base64, request.answer_bytes_max, &shared.pool);
        let mut client = Box::new(Client::new(shared, self, [peer; 2], (port, Role::Master), Waker::noop().clone()));
        client.request = Some(Box::new(HttpRequest { replies, has_script: false }));
        client.is_screened = true;
        client.session.begin_request(request.grant, space);
        let (listed, executor) = (Arc::clone(&client.session.listed), &mut client.executor);
        executor.is_over_http = true;
        executor.arrival = request.arrival;
        executor.patience.watch(request.socket, &listed);
        executor.patience.begin_request(request.timeout);
        let work =
            executor.long_work.clone().drive(Box::pin(async move { client.answer_request(&json, form, charge).await }));
        Box::pin(Running { work: Some(Box::pin(work)), listed })
    }
}

impl Future for Running {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        let answer = ready!(self.work.as_mut().expect("a future isn't polled after its end").as_mut().poll(context));
        self.work = None;
        Poll::Ready(answer.unwrap_or_else(|| Err(CommandError::Failed(interrupted(), Outcome::Unknown))))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(work) = self.work.take()
            && !std::thread::panicking()
            && let Ok(runtime) = Handle::try_current()
        {
            self.listed.kill();
            runtime.spawn(work);
        }
    }
}

impl HttpRequest {
    /// Refuses a command that doesn't work over HTTP. A command with wrong arguments passes, and gets its usual error.
    pub(super) fn check(&mut self, spec: &Spec, args: Args<'_>) -> Result<(), Failure> {
        let why = match spec.handler {
            _ if !spec.takes(args.count()) => None,
            // A job that was popped for a vanished client goes back because TCP shows that its reply hasn't arrived.
            // Proxies and HTTP/2 hide that.
            _ if spec.is_blocking_pop() => {
                Some("a lost answer would lose its job; wait with BLMOVE, XREAD or XREADGROUP, which lose nothing")
            }
            Handler::Connection(parse) => parse(args).ok().and_then(|command| why_refused(&command)),
            Handler::Keyspace(parse)
                if args.space == KeySpace::Main && matches!(parse(args), Ok(KeyspaceCommand::Scan(_))) =>
            {
                Some("in the main key space a cursor works at only one node; list these keys by /v1/search")
            }
            _ => None,
        };
        self.replies.may_write |= spec.is_write() || matches!(spec.handler, Handler::Connection(_));
        self.has_script |= matches!(spec.handler, Handler::Script);
        why.map_or(Ok(()), |why| Err(Failure::generic(format!("'{}' doesn't work over HTTP: {why}", spec.name))))
    }
}

/// Why a command on the connection or the node doesn't work over HTTP, if it doesn't.
fn why_refused(command: &ConnectionCommand) -> Option<&'static str> {
    use ConnectionCommand::{Local, Session};
    use LocalCommand::{Describe, Echo, Function, Info, Ping, PubSub, Script, Time};
    use SessionCommand::{Auth, Client, Discard, Exec, Multi, Select, Subscriptions, Unwatch, Watch};
    Some(match command {
        Local(Ping(_) | Echo(_) | Time | Info(_) | Describe(_) | Script(_) | Function(_) | PubSub(_)) => return None,
        // Upstash's libraries offer it.
        Session(Client(args)) if args[0].eq_ignore_ascii_case(b"setinfo") => return None,
        Session(Select(_)) => "the path names the database, as in /v1/db/1/redis",
        Session(Multi | Exec | Discard) => "send the commands of a transaction to /multi-exec",
        Session(Watch(_) | Unwatch) => "a script can check and write in one step",
        Session(Subscriptions(_)) => "wait for the entries of a stream with XREAD, or watch keys by the feed",
        Session(Auth(_)) => "send the token in the header Authorization",
        Local(_) | Session(_) => "it needs a connection to a Redis port",
    })
}

impl Client {
    async fn answer_request(&mut self, json: &[u8], form: Form, mut charge: Charge) -> Answer {
        self.executor.long_work.begin_for(json.len() / JSON_BYTES_PER_PART).await;
        let commands = JsonCommands::read(json, form)?;
        charge.add(commands.overhead_bytes()).map_err(CommandError::NoMemory)?;
        if form == Form::Transaction {
            Box::pin(self.run_transaction(&commands)).await?;
        } else {
            self.run_commands(&commands).await;
        }
        let HttpRequest { replies, has_script } = *self.request.take().expect("the client is a request");
        let has_dropped_write = replies.has_dropped() && replies.may_write;
        replies.finish().map_err(|failure| {
            // A script can write, and then return an error.
            let may_be_returned = has_script && form == Form::Single;
            let may_have_written = match failure.code {
                ErrorCode::Unknown => true,
                ErrorCode::Generic | ErrorCode::Custom => has_dropped_write || may_be_returned,
                _ => false,
            };
            CommandError::Failed(failure, if may_have_written { Outcome::Unknown } else { Outcome::Definite })
        })
    }

    fn json_replies(&mut self) -> &mut JsonReplies {
        &mut self.request.as_mut().expect("the client is a request").replies
    }

    /// Executes `commands`, or queues them in the transaction. Each gets a reply, even if the client ends early: a library
    /// that got no answer would send them all again.
    async fn run_commands(&mut self, commands: &JsonCommands<'_>) {
        let (all, mut begun) = (commands.all(), 0);
        while begun < all.len() && !self.session.listed.is_killed() {
            if let Some(why) = all[begun].refusal() {
                begun += 1;
                self.fail_up_to(begun, Failure::generic(why));
                continue;
            }
            begun += self.fill_buffer(commands, &all[begun..]);
            match self.take_commands().await {
                Ok(KeepOpen::Yes) => self.executor.long_work.end(),
                // Each command that was executed has its reply.
                Ok(KeepOpen::No) => break,
                Err(_) => {
                    self.fail_up_to(begun, interrupted());
                    break;
                }
            }
        }
        if self.json_replies().count() < all.len() {
            let (code, why) = if self.is_sent_away {
                (ErrorCode::Unavailable, "an earlier command of this request was refused")
            } else if self.shared.shutdown.is_cancelled() {
                (ErrorCode::Unavailable, "this node stops")
            } else {
                // Workers are stopped while they wait. That is no failure of the node, which the log would report.
                (ErrorCode::Generic, "the client has closed its connection")
            };
            self.fail_up_to(all.len(), Failure::new(code, format!("{why}, so the command wasn't executed")));
        }
    }

    /// Puts some of the `next` commands into the buffer, and returns their number. A long one gets a buffer of its own,
    /// because its value keeps that whole buffer in memory.
    fn fill_buffer(&mut self, commands: &JsonCommands<'_>, next: &[JsonCommand]) -> usize {
        let mut count = 0;
        self.buffer = BytesMut::new();
        for command in next.iter().take_while(|command| command.refusal().is_none()) {
            let bytes = command.resp_bytes;
            if count > 0 && (bytes >= READ_BYTES || self.buffer.len() + bytes > GROUP_BYTES_MAX) {
                break;
            }
            self.buffer.reserve(bytes);
            commands.write_resp(command, &mut self.buffer);
            count += 1;
            if bytes >= READ_BYTES {
                break;
            }
        }
        count
    }

    /// Gives `failure` to those of the first `count` commands that have no reply.
    fn fail_up_to(&mut self, count: usize, failure: Failure) {
        let (replies, reply) = (self.json_replies(), Reply::Error(failure));
        (replies.count()..count).for_each(|_| replies.write(&reply));
    }

    /// Executes `commands` as between `MULTI` and `EXEC`. If one is refused, none is executed, and its error is the answer.
    async fn run_transaction(&mut self, commands: &JsonCommands<'_>) -> Result<(), CommandError> {
        let refused = |failure| CommandError::Failed(failure, Outcome::Definite);
        self.admit_own("multi").map_err(refused)?;
        self.session.change(SessionCommand::Multi).map_err(refused)?;
        self.run_commands(commands).await;
        if self.json_replies().has_failed() {
            return Ok(());
        }
        let (spec, exec) = self.admit_own("exec").map_err(refused)?;
        self.json_replies().expect_exec();
        match self.run_timed_command(spec, exec).await {
            Ok(_) => Ok(()),
            Err(_) => Err(CommandError::Failed(interrupted(), Outcome::Unknown)),
        }
    }

    /// Checks `MULTI` or `EXEC`, which the request's path stands for.
    fn admit_own(&mut self, name: &str) -> Result<(&'static Spec, Command), Failure> {
        let words = Words::from_iter([name]);
        let args = Args::of(&words, self.session.space);
        if self.shared.process.renames.resolve(args) != Resolved::Usual {
            return Err(command::unknown(name.as_bytes()));
        }
        match self.session.admit(args, 0) {
            Admission::Execute(spec, command) => Ok((spec, command)),
            Admission::Reply(_, Reply::Error(failure)) => Err(failure),
            other => unreachable!("{name} is executed or refused, not {other:?}"),
        }
    }
}

fn interrupted() -> Failure {
    Failure::new(ErrorCode::Unknown, "the request has ended before the command had its reply")
}
