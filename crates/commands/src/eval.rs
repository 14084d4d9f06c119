//! Runs a script on a draft: which commands the script may call, and what its failure means for the step.

use std::time::Duration;

use jumpgate_types::api::KeySpace;
use jumpgate_types::base::Feature;
use jumpgate_types::redis::{Failure, Reply, Script, Words};

use crate::args::Args;
use crate::connection::{REDIS_VERSION, has_section};
use crate::draft::Draft;
use crate::flags::CommandFlags;
use crate::keys::crosses_databases;
use crate::renames::Resolved;
use crate::script::{Flags, Halted, Host, Interpreter, ScriptCall, ScriptError};
use crate::scripting::time;
use crate::source::Halt;
use crate::spec::{ConnectionCommand, Handler, LocalCommand, SessionCommand, Spec};
use crate::{dispatch, level, pubsub, table};

const UNKNOWN: &str = "Unknown Redis command called from script";

/// Runs a script. If it fails, the caller undoes its changes.
pub(crate) fn eval(
    spec: &Spec,
    args: Args<'_>,
    script: &Script,
    draft: &mut Draft<'_>,
    interpreter: &mut dyn Interpreter,
) -> Result<Reply, Failure> {
    let flags = Flags::of(&script.text)?;
    if flags.allow_key_locking {
        level::check_command("allow-key-locking", Feature::KeyLockingFlag.level(), draft.environment().level)?;
    }
    if flags.no_cluster && args.space == KeySpace::Main {
        return Err(Failure::generic("Can not run script on cluster, 'no-cluster' flag is set."));
    }
    if !spec.is_write() && !flags.no_writes && script.text.starts_with(b"#!") {
        return Err(Failure::generic("Can not execute a script with write flag using *_ro command."));
    }
    let count = spec.key_positions(args)?.count();
    let words = args.iter_from(3).collect::<Vec<_>>();
    let function = spec.has(CommandFlags::CALLS_FUNCTION).then(|| args.get(1));
    let call = ScriptCall {
        function,
        text: &script.text,
        digest: &script.digest,
        keys: &words[..count],
        arguments: &words[count..],
        protocol: draft.run().protocol,
        // Scripts for earlier releases may use global variables, and none of them ran in a database.
        has_strict_globals: args.space != KeySpace::Main || function.is_some(),
        memory_bytes_max: draft.environment().script_bytes_max,
    };
    if flags.allow_oom {
        draft.allow_overdraft();
    }
    let may_write = spec.is_write() && !flags.no_writes;
    draft.is_in_script = true;
    let result = interpreter.run(&call, &mut Caller { draft, may_write });
    draft.is_in_script = false;
    // All scripts of a transaction share one time limit.
    if draft.time_left().is_zero() {
        return Err(draft.halt(Halt::TooLong));
    }
    result.map_err(|error| match error {
        ScriptError::Failed(failure) => failure,
        // The draft keeps the first reason.
        ScriptError::OutOfMemory | ScriptError::Halted => draft.halt(Halt::TooLarge),
    })
}

/// Executes the commands of a script.
struct Caller<'a, 'b> {
    draft: &'a mut Draft<'b>,
    may_write: bool,
}

impl Host for Caller<'_, '_> {
    fn call(&mut self, words: Words) -> Result<Reply, Halted> {
        let reply = self.draft.spend(words.ranges().len(), 0).and_then(|()| {
            match self.draft.renames().map(|renames| renames.resolve(Args::of(&words, KeySpace::Main))) {
                None | Some(Resolved::Usual) => self.execute(&words),
                Some(Resolved::Renamed(own)) => self.execute(&own),
                Some(Resolved::Removed) => Err(Failure::generic(UNKNOWN)),
            }
        });
        self.draft.note_script_command();
        if self.draft.is_halted() { Err(Halted) } else { Ok(reply.into()) }
    }

    fn time_left(&self) -> Duration {
        self.draft.time_left()
    }

    fn permits(&mut self, words: &Words) -> Option<bool> {
        let args = Args::of(words, self.draft.space());
        let access = &self.draft.run().access;
        let spec = table::find(args.get(0))?;
        let reaches = spec.key_positions(args).is_ok_and(|mut keys| keys.all(|nth| access.reaches(args.get(nth))))
            && (!spec.publishes() || access.reaches(args.get(1)));
        let is_flush = spec.is_write() && matches!(spec.handler, Handler::Keyspace(_));
        Some(reaches && (access.may_write || !spec.is_write()) && (access.may_flush || !is_flush))
    }
}

impl Caller<'_, '_> {
    fn execute(&mut self, words: &Words) -> Result<Reply, Failure> {
        let args = Args::of(words, self.draft.space());
        let Some(spec) = table::find(args.get(0)) else {
            let instead = table::alternative(args.get(0)).map(|instead| format!(": {instead}")).unwrap_or_default();
            return Err(Failure::generic(format!("{UNKNOWN}{instead}")));
        };
        if !spec.takes(args.count()) {
            return Err(Failure::generic("Wrong number of args calling Redis command from script"));
        }
        let not_allowed = || Failure::generic("This Redis command is not allowed from script");
        match spec.handler {
            Handler::Script => Err(not_allowed()),
            Handler::Keyspace(_) if args.space == KeySpace::Main => Err(not_allowed()),
            Handler::Connection(_) if spec.has(CommandFlags::NOSCRIPT) => Err(not_allowed()),
            Handler::Connection(parse) => match parse(args)? {
                ConnectionCommand::Local(LocalCommand::Ping(None)) => Ok(Reply::status("PONG")),
                ConnectionCommand::Local(LocalCommand::Ping(Some(text)) | LocalCommand::Echo(text)) => {
                    Ok(Reply::Text(text))
                }
                ConnectionCommand::Local(LocalCommand::Time) => Ok(time(self.draft.environment().unix_micros)),
                ConnectionCommand::Local(LocalCommand::Info(asked)) => {
                    self.draft.check_command(spec.name, Feature::InfoInScripts.level())?;
                    Ok(info(&asked, self.draft))
                }
                ConnectionCommand::Local(LocalCommand::PubSub(query)) => {
                    self.draft.check_command(spec.name, Feature::PubSubInScripts.level())?;
                    pubsub::answer_in_script(query, self.draft)
                }
                ConnectionCommand::Session(SessionCommand::Select(space)) if space == args.space => Ok(Reply::OK),
                ConnectionCommand::Session(SessionCommand::Select(_)) => {
                    Err(crosses_databases("SELECT inside a script"))
                }
                _ => Err(not_allowed()),
            },
            _ if spec.is_write() && !self.may_write => {
                Err(Failure::generic("Write commands are not allowed from read-only scripts."))
            }
            _ if spec.has(CommandFlags::BLOCK_OPTION) && spec.wants.is_some_and(|wants| wants(args).is_some()) => {
                Err(Failure::generic(format!("{} command is not allowed with BLOCK option from scripts", args.text(0))))
            }
            _ => {
                self.draft.check_command(spec.name, spec.level)?;
                dispatch::call(spec, args, self.draft)
            }
        }
    }
}

/// `INFO` in a script. It has only facts that are the same at every node, because the script runs at its keys' primary.
fn info(asked: &[String], draft: &Draft<'_>) -> Reply {
    let is_cluster = draft.space() == KeySpace::Main;
    let (mode, micros) = (if is_cluster { "cluster" } else { "standalone" }, draft.environment().unix_micros);
    let server = format!(
        "redis_version:{REDIS_VERSION}\r\nredis_mode:{mode}\r\nserver_name:jumpgate\r\nserver_time_usec:{micros}"
    );
    let sections = [
        ("Server", server),
        ("Persistence", "loading:0".to_owned()),
        ("Replication", "role:master".to_owned()),
        ("Cluster", format!("cluster_enabled:{}", u8::from(is_cluster))),
    ];
    let wanted = sections.iter().filter(|(name, _)| has_section(asked, name));
    Reply::text(wanted.map(|(name, fields)| format!("# {name}\r\n{fields}\r\n")).collect::<Vec<_>>().join("\r\n"))
}
