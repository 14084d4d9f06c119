//! The scripts that a node knows by their digests, and `SCRIPT`.
//!
//! From level 3 on, `SCRIPT LOAD` also stores the script in the [hidden database](jumpgate_commands::loaded_scripts). A
//! node looks there for a digest that it doesn't know, and checks once a second whether another node has had a `SCRIPT
//! FLUSH`.
//!
//! A script of `EVAL` is stored only at the node that got it. From level 7 on, a node asks the others for it before it replies
//! `NOSCRIPT` at a standalone port or over HTTP.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use jumpgate_commands::command::DataCommand;
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::loaded_scripts::{Request, SCRIPT_BYTES_MAX};
use jumpgate_commands::script::ScriptOutcome;
use jumpgate_lua::{LuaInterpreter, digest};
use jumpgate_requests::lane::Queued;
use jumpgate_types::api::RemoteCommand;
use jumpgate_types::base::{Blob, Feature, Slot};
use jumpgate_types::redis::{Digest, ErrorCode, Failure, Reply, Script};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use super::executor::Executor;
use super::single_lane::SingleLane;
use crate::access::Grant;
use crate::pool::Pool;
use crate::redis::other_nodes::{self, ITEMS_MAX, OtherNodes, PAGE_BYTES};
use crate::shared::Shared;
use crate::shared::lua_checks::check_lua;

/// The longest run of a script.
const TIME_MAX: Duration = Duration::from_millis(500);
/// Scripts that run in the gateway at once, if the machine has fewer cores.
const RUNNING_MIN: usize = 16;
/// The most scripts of one [`Origin`] that are known. The oldest are forgotten, and clients send them again.
const KNOWN_MAX: usize = 10_000;
/// The scripts of one [`Origin`] may take this much, even while the process is short of memory.
const ASSURED_BYTES: usize = 1 << 20;
/// How often a node that gets `EVALSHA` looks for a flush, and how long that may hold the command up.
const CHECKED_EVERY: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_millis(100);

/// The scripts of a node.
pub(super) struct Scripts {
    known: Mutex<Known>,
    running: Arc<Semaphore>,
    interpreters: Arc<Mutex<Vec<LuaInterpreter>>>,
}

/// How a script became known. A new script evicts only scripts of the same origin.
#[derive(Clone, Copy)]
enum Origin {
    Loaded,
    /// Loaded by a client that may only read, or found in the hidden database or at another node.
    Other,
    /// By `EVAL`. A new generation leaves these, because its flush may have come before them.
    Evaluated,
}

struct Known {
    pool: Arc<Pool>,
    /// By their [`Origin`].
    shelves: [Shelf; 3],
    /// The generation of the hidden database's scripts, and when this node last asked for it.
    generation: i64,
    checked_at: Option<Instant>,
}

#[derive(Default)]
struct Shelf {
    /// Each script, and whether a call of it has ever ended.
    by_digest: HashMap<Digest, (Arc<Script>, bool)>,
    /// The oldest first.
    order: VecDeque<Digest>,
    bytes: usize,
}

impl Shelf {
    fn remove(&mut self, digest: &Digest) {
        if let Some((script, _)) = self.by_digest.remove(digest) {
            self.bytes -= script.text.len();
            self.order.retain(|other| other != digest);
        }
    }
}

impl Known {
    fn new(pool: &Arc<Pool>) -> Self {
        Self { pool: Arc::clone(pool), shelves: Default::default(), generation: 0, checked_at: None }
    }

    fn find(&self, digest: &Digest) -> Option<(Arc<Script>, bool)> {
        self.shelves.iter().find_map(|shelf| shelf.by_digest.get(digest)).cloned()
    }

    /// Remembers a script, unless it is too long for that. While the process is short of memory, the script takes the
    /// place of older ones.
    fn add(&mut self, digest: Digest, text: Blob, origin: Origin) -> (Arc<Script>, bool) {
        let entry = self.find(&digest).unwrap_or_else(|| (Arc::new(Script { digest, text }), false));
        let (shelf, bytes) = (&mut self.shelves[origin as usize], entry.0.text.len());
        let bytes_max = if self.pool.is_short() { shelf.bytes.max(ASSURED_BYTES) } else { SCRIPT_BYTES_MAX };
        if bytes <= SCRIPT_BYTES_MAX && shelf.by_digest.insert(digest, entry.clone()).is_none() {
            shelf.order.push_back(digest);
            shelf.bytes += bytes;
        }
        while (shelf.order.len() > KNOWN_MAX || shelf.bytes > bytes_max && shelf.order.len() > 1)
            && let Some(oldest) = shelf.order.pop_front()
        {
            shelf.bytes -= shelf.by_digest.remove(&oldest).map_or(0, |(script, _)| script.text.len());
        }
        entry
    }

    /// Forgets the loaded scripts if they were flushed.
    fn on_generation(&mut self, generation: i64) {
        if generation > self.generation {
            self.generation = generation;
            self.shelves[..Origin::Evaluated as usize].fill_with(Shelf::default);
        }
    }

    fn is_check_due(&self) -> bool {
        self.checked_at.is_none_or(|at| at.elapsed() >= CHECKED_EVERY)
    }
}

impl Scripts {
    pub(super) fn new(pool: &Arc<Pool>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            known: Mutex::new(Known::new(pool)),
            running: Arc::new(Semaphore::new(cores.max(RUNNING_MIN))),
            interpreters: Arc::default(),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn resolve(&self, command: &mut DataCommand, unproven: &mut Option<Digest>, needs_check: bool) -> bool {
        let args = command.args();
        let found = if command.spec.has(CommandFlags::BY_DIGEST) {
            let known = self.known();
            parse_digest(args.get(1)).and_then(|it| known.find(&it)).filter(|_| !(needs_check && known.is_check_due()))
        } else {
            let digest = digest(args.get(1));
            let found = self.known().shelves[Origin::Evaluated as usize].by_digest.get(&digest).cloned();
            found.or_else(|| Some(self.known().add(digest, args.value(1), Origin::Evaluated)))
        };
        attach(command, found, unproven)
    }

    pub(super) fn forget_all(&self) {
        self.known().shelves = Default::default();
    }

    /// A page with the texts of known scripts, for another node that knows this `generation`.
    pub(super) fn texts(&self, digests: &[Digest], generation: i64) -> Reply {
        let mut known = self.known();
        known.on_generation(generation);
        let mut room = PAGE_BYTES;
        let mut texts = Vec::new();
        for (script, _) in digests.iter().filter_map(|digest| known.find(digest)) {
            if script.text.len() <= room {
                room -= script.text.len();
                texts.push(Reply::Text(script.text.clone()));
            }
        }
        Reply::List(texts)
    }

    /// Learns as many of these scripts as other nodes know. The first text wins, and a silent node knows none.
    async fn fetch(&self, others: &OtherNodes<'_>, mut missing: BTreeSet<Digest>) {
        let generation = self.known().generation;
        let ask = |slot: Slot, missing: &BTreeSet<Digest>| {
            let command = RemoteCommand::FindScripts { digests: missing.iter().copied().collect(), generation };
            async move { (slot, others.ask(slot, &command).await.unwrap_or_default()) }
        };
        let mut asking: FuturesUnordered<_> = others.slots().iter().map(|slot| ask(slot, &missing)).collect();
        while !missing.is_empty()
            && let Some((slot, pages)) = asking.next().await
        {
            let mut may_have_more = false;
            for item in other_nodes::items(pages) {
                let Reply::Text(text) = item else { continue };
                let digest = digest(&text);
                missing.remove(&digest);
                self.known().add(digest, text, Origin::Other);
                may_have_more = true;
            }
            if may_have_more {
                asking.push(ask(slot, &missing));
            }
        }
    }

    /// Notes the reply to a command with these scripts. Unless the cluster has failed, they have ended.
    pub(super) fn on_reply(&self, unproven: &[Digest], reply: &Reply) {
        if unproven.is_empty() {
            return;
        }
        match (unproven, ScriptOutcome::of(reply)) {
            (_, ScriptOutcome::Unknown) => {}
            ([digest], ScriptOutcome::NotCompiled) => {
                self.known().shelves[Origin::Evaluated as usize].remove(digest);
            }
            _ => {
                for shelf in &mut self.known().shelves {
                    for digest in unproven {
                        if let Some((_, is_proven)) = shelf.by_digest.get_mut(digest) {
                            *is_proven = true;
                        }
                    }
                }
            }
        }
    }

    /// Does `work` on a thread for long work. It waits for that at most until it could no longer end before `deadline`.
    pub(super) async fn with_interpreter<T: Send + 'static>(
        &self,
        deadline: Instant,
        work: impl FnOnce(&mut LuaInterpreter) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let permit = timeout_at(deadline - TIME_MAX, Arc::clone(&self.running).acquire_owned()).await;
        let permit = permit.map_err(|_| Failure::new(ErrorCode::Unavailable, "too many scripts run at once"))?;
        let interpreters = Arc::clone(&self.interpreters);
        let run = tokio::task::spawn_blocking(move || {
            let idle = || interpreters.lock().unwrap_or_else(PoisonError::into_inner);
            let taken = idle().pop();
            let mut interpreter = taken.unwrap_or_default();
            let result = work(&mut interpreter);
            idle().push(interpreter);
            drop(permit);
            result
        });
        run.await.map_err(|_| Failure::generic("internal error; see the node's log"))
    }
}

fn attach(command: &mut DataCommand, found: Option<(Arc<Script>, bool)>, unproven: &mut Option<Digest>) -> bool {
    let Some((script, is_proven)) = found else { return false };
    *unproven = (!is_proven).then_some(script.digest);
    command.call.script = Some(script);
    true
}

impl Executor {
    /// Gives a command its script, unless the hidden database must be asked first. `unproven` gets the digest if no call of it
    /// has ever ended.
    pub(super) fn resolve_at_once(&self, command: &mut DataCommand, unproven: &mut Option<Digest>) -> bool {
        let scripts = &self.server.scripts;
        if !command.spec.has(CommandFlags::CALLS_FUNCTION) {
            return scripts.resolve(command, unproven, true);
        }
        let cache = |digest, text| scripts.known().add(digest, text, Origin::Evaluated);
        let script = self.libraries.as_ref().and_then(|libraries| libraries.script(command.args().get(1), cache));
        attach(command, script, unproven)
    }

    /// Gives a command its script, if that is known anywhere. Returns the digest if no call of it has ever ended.
    ///
    /// It fails if the hidden database can't be asked. With `NOSCRIPT`, a transaction would go on without its script.
    pub(super) async fn resolve(
        &mut self,
        shared: &Shared,
        command: &mut DataCommand,
    ) -> Result<Option<Digest>, Failure> {
        let (server, mut unproven) = (Arc::clone(&self.server), None);
        let is_function = command.spec.has(CommandFlags::CALLS_FUNCTION);
        if is_function {
            self.current_libraries(shared).await?;
        }
        if self.resolve_at_once(command, &mut unproven) || is_function {
            return Ok(unproven);
        }
        let Some(digest) = parse_digest(command.args().get(1)) else { return Ok(None) };
        if server.scripts.known().find(&digest).is_some() {
            server.scripts.known().checked_at = Some(Instant::now());
            let _ = timeout(CHECK_TIMEOUT, self.ask_hidden(shared, Request::Exists(&[]))).await;
        }
        if server.scripts.known().find(&digest).is_none() {
            // Until then, a node that has just started doesn't know the level.
            self.require_cluster(shared).await?;
            self.await_quorum(shared).await;
            let found = match self.ask_hidden(shared, Request::Find(&digest)).await {
                // Its partition is lost, and the loaded scripts with it.
                Err(failure) if failure.code == ErrorCode::Generic => Some(Reply::Null),
                found => found?.pop(),
            };
            match found {
                Some(Reply::Text(text)) => _ = server.scripts.known().add(digest, text, Origin::Other),
                None if shared.core.level().has(Feature::Databases) => {
                    return Err(Failure::new(
                        ErrorCode::Unavailable,
                        "without a quorum, the script can't be looked up",
                    ));
                }
                _ => self.fetch_from_other_nodes(shared, &[digest]).await,
            }
        }
        server.scripts.resolve(command, &mut unproven, false);
        Ok(unproven)
    }

    async fn fetch_from_other_nodes(&self, shared: &Shared, digests: &[Digest]) {
        if !self.asks_other_nodes(shared) {
            return;
        }
        let others = self.other_nodes(shared, &Grant::none());
        for digests in digests.chunks(ITEMS_MAX) {
            Box::pin(self.server.scripts.fetch(&others, digests.iter().copied().collect())).await;
        }
    }

    /// `SCRIPT EXISTS`. It fetches the texts, because the client relies on them when their node has gone.
    async fn scripts_exist(&mut self, shared: &Shared, digests: &[Digest]) -> Vec<bool> {
        self.await_quorum(shared).await;
        let mut loaded = self.ask_hidden(shared, Request::Exists(digests)).await.unwrap_or_default().into_iter();
        let is_known = |digest| self.server.scripts.known().find(digest).is_some();
        let mut found = Vec::new();
        let mut missing = Vec::new();
        for digest in digests {
            let exists = loaded.next() == Some(Reply::Number(1)) || is_known(digest);
            found.push(exists);
            if !exists {
                missing.push(*digest);
            }
        }
        self.fetch_from_other_nodes(shared, &missing).await;
        digests.iter().zip(found).map(|(digest, exists)| exists || is_known(digest)).collect()
    }

    /// `SCRIPT FLUSH`
    async fn flush_scripts(&mut self, shared: &Shared) -> Result<Reply, Failure> {
        self.server.scripts.forget_all();
        self.ask_hidden(shared, Request::Flush).await?;
        if self.asks_other_nodes(shared) {
            Box::pin(self.other_nodes(shared, &Grant::none()).ask_all(&RemoteCommand::FlushScripts)).await?;
        }
        Ok(Reply::OK)
    }

    /// The answer to `SCRIPT`, with the arguments after its name.
    pub(super) async fn script(&mut self, shared: &Shared, args: &[Blob]) -> Result<Reply, Failure> {
        let subcommand = args.first().map(|word| word.to_ascii_uppercase()).unwrap_or_default();
        match (subcommand.as_slice(), args) {
            (b"LOAD", [_, text]) => self.load(shared, text).await,
            (b"EXISTS", [_, names @ ..]) if !names.is_empty() => {
                let digests: Vec<Digest> = names.iter().map(|name| parse_digest(name).unwrap_or_default()).collect();
                Ok(Reply::List(self.scripts_exist(shared, &digests).await.into_iter().map(Reply::number).collect()))
            }
            (b"FLUSH", [_, mode @ ..]) if mode.len() <= 1 => {
                if !mode.iter().all(|mode| mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async")) {
                    return Err(Failure::generic("SCRIPT FLUSH only support SYNC|ASYNC option"));
                }
                self.flush_scripts(shared).await
            }
            (b"KILL", [_]) => Err(Failure::new(ErrorCode::NotBusy, "No scripts in execution right now.")),
            _ => Err(Failure::generic(
                "unknown subcommand or wrong number of arguments; there are EXISTS, FLUSH and LOAD",
            )),
        }
    }

    async fn load(&mut self, shared: &Shared, text: &Blob) -> Result<Reply, Failure> {
        if text.len() > SCRIPT_BYTES_MAX {
            return Err(Failure::generic(format!("a script may have {} MiB", SCRIPT_BYTES_MAX >> 20)));
        }
        let (digest, copy) = (digest(text), text.clone());
        check_lua(&shared.pool, move |lua| lua.compile(&copy, &digest)).await?;
        // If the store is full or has no quorum, only this node knows it. Clients of the others load it again.
        self.await_quorum(shared).await;
        if !shared.core.is_degraded() {
            let _ = self.ask_hidden(shared, Request::Load(&digest, text)).await;
        }
        let origin = if self.access.may_write { Origin::Loaded } else { Origin::Other };
        self.server.scripts.known().add(digest, text.clone(), origin);
        Ok(Reply::text(digest.iter().fold(String::new(), |mut name, byte| {
            let _ = write!(name, "{byte:02x}");
            name
        })))
    }

    /// The replies of the hidden database; none below level 3. It forgets the known scripts if they were flushed.
    pub(super) async fn ask_hidden(&mut self, shared: &Shared, request: Request<'_>) -> Result<Vec<Reply>, Failure> {
        if !shared.core.level().has(Feature::Databases) || request.is_read() && shared.core.is_degraded() {
            self.server.scripts.known().checked_at = Some(Instant::now());
            return Ok(Vec::new());
        }
        let before = (self.copies, self.gave_up, self.has_written);
        let queued = Queued { step: request.step(), is_read: request.is_read(), is_unproven: false };
        let reply = SingleLane::execute(shared, self, Request::key(), queued).await;
        (self.copies, self.gave_up, self.has_written) = before;
        let mut replies = match reply {
            Reply::List(replies) => replies.into_iter(),
            Reply::Error(failure) => return Err(failure),
            _ => return Ok(Vec::new()),
        };
        let mut known = self.server.scripts.known();
        if let Some(Reply::Number(generation)) = replies.next() {
            known.on_generation(generation);
        }
        known.checked_at = Some(Instant::now());
        Ok(replies.collect())
    }
}

/// The digest with these hexadecimal digits.
fn parse_digest(digits: &[u8]) -> Option<Digest> {
    let mut digest = Digest::default();
    let digit = |digit: u8| char::from(digit).to_digit(16);
    for (byte, pair) in digest.iter_mut().zip(digits.chunks_exact(2)) {
        *byte = (digit(pair[0])? << 4 | digit(pair[1])?) as u8;
    }
    (digits.len() == 2 * digest.len()).then_some(digest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::Limits;

    const MIB: usize = 1 << 20;

    fn add(known: &mut Known, text: String, origin: Origin) -> Digest {
        known.add(digest(text.as_bytes()), text.into_bytes().into(), origin).0.digest
    }

    #[test]
    fn scripts_take_no_further_memory_while_the_process_is_short() {
        let pool = Pool::new(40 * MIB);
        let mut known = Known::new(&pool);
        let mut bytes_after = |letters: &str, bytes: usize| {
            for letter in letters.chars() {
                let added = add(&mut known, letter.to_string().repeat(bytes), Origin::Evaluated);
                assert!(known.find(&added).is_some(), "the newest script stays");
            }
            known.shelves[Origin::Evaluated as usize].bytes
        };
        assert_eq!(bytes_after("abcd", MIB / 2), 2 * MIB);
        pool.set_limits(Limits::without_loan(40 * MIB).when_short());
        assert_eq!(bytes_after("efgh", MIB / 2), 2 * MIB);
        assert_eq!(bytes_after("ij", 3 * MIB), 3 * MIB);
    }

    #[test]
    fn a_script_pushes_out_only_the_oldest_of_its_origin() {
        let mut known = Known::new(&Pool::new(MIB));
        let (loaded, evaluated) =
            (add(&mut known, "a".to_owned(), Origin::Loaded), add(&mut known, "b".to_owned(), Origin::Evaluated));
        (0..KNOWN_MAX).for_each(|nth| _ = add(&mut known, nth.to_string(), Origin::Evaluated));
        assert!(known.find(&loaded).is_some() && known.find(&evaluated).is_none());
        assert_eq!(parse_digest(b"86F7E437faa5a7fce15d1ddcb9eaeaea377667b8"), Some(loaded));
        assert_eq!((parse_digest(b"86f7"), parse_digest(&[b'g'; 40])), (None, None));
    }
}
