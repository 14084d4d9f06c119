//! `FUNCTION`, and the libraries for `FCALL`.
//!
//! A library that is loaded or replaced takes effect at once at every node: before a node executes the calls that have
//! arrived together, it asks the [hidden database](jumpgate_commands::functions) whether its copy of the libraries is
//! current.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use jumpgate_commands::functions::{self, Change, LIBRARIES_BYTES_MAX, Library};
use jumpgate_commands::glob::Pattern;
use jumpgate_commands::level::needs_upgrade;
use jumpgate_commands::loaded_scripts::Request;
use jumpgate_lua::digest;
use jumpgate_requests::lane::TIMEOUT;
use jumpgate_types::api::cause::needs_write_role;
use jumpgate_types::base::{Blob, Feature};
use jumpgate_types::redis::{Digest, ErrorCode, Failure, Reply, Script};
use tokio::task::spawn_blocking;

use super::executor::Executor;
use super::no_quorum;
use crate::pool::Purpose;
use crate::redis::Port;
use crate::shared::Shared;
use crate::shared::lua_checks::check_lua;

/// The longest pattern for the names of libraries.
const PATTERN_BYTES_MAX: usize = 1024;

/// One version of the libraries.
#[derive(Default)]
pub(crate) struct Libraries {
    version: u64,
    all: Vec<Library>,
    /// By the names of the functions, in lower case.
    scripts: HashMap<Vec<u8>, Arc<LibraryScript>>,
}

/// The script for those functions of a library that have the same flags. Each is a copy of the library's code, so only
/// the node's cache of scripts and the running calls keep its text.
struct LibraryScript {
    /// The index in [`Libraries::all`].
    library: usize,
    flags: u8,
    digest: Digest,
    last: Mutex<Weak<Script>>,
}

/// The version that a node has seen last.
#[derive(Default)]
pub(super) struct KnownLibraries {
    last: Mutex<Arc<Libraries>>,
    /// Held while a version is read. After a change, all clients would otherwise read it at once.
    reading: tokio::sync::Mutex<()>,
}

impl KnownLibraries {
    fn last(&self) -> MutexGuard<'_, Arc<Libraries>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The libraries of this `version`, whose stored form is `record`.
    async fn read(&self, shared: &Shared, version: u64, record: Blob) -> Result<Arc<Libraries>, Failure> {
        let _reading = self.reading.lock().await;
        let last = Arc::clone(&self.last());
        if last.version == version {
            return Ok(last);
        }
        // The libraries and one script at a time. If this waited for room, slow uploads would stop all calls of functions.
        let charge = shared.pool.force(Purpose::Request, 2 * record.len());
        let read = spawn_blocking(move || {
            let _charge = charge;
            Libraries::new(version, &record)
        });
        let libraries = Arc::new(read.await.map_err(|_| Failure::generic("internal error; see the node's log"))??);
        *self.last() = Arc::clone(&libraries);
        Ok(libraries)
    }
}

impl Libraries {
    fn new(version: u64, record: &[u8]) -> Result<Self, Failure> {
        let (all, mut scripts) = (functions::libraries_in(record)?, HashMap::new());
        for (library, Library { code, functions, .. }) in all.iter().enumerate() {
            let mut by_flags = HashMap::new();
            for function in functions {
                let flags = function.flags;
                let script = by_flags.entry(flags).or_insert_with(|| {
                    let digest = digest(&Library::script(code, flags));
                    Arc::new(LibraryScript { library, flags, digest, last: Mutex::default() })
                });
                scripts.insert(function.name.to_ascii_lowercase().into_bytes(), Arc::clone(script));
            }
        }
        Ok(Self { version, all, scripts })
    }

    /// Passes the script that has the function `name` to `cache`, and returns its entry there.
    pub(super) fn script(
        &self,
        name: &[u8],
        cache: impl FnOnce(Digest, Blob) -> (Arc<Script>, bool),
    ) -> Option<(Arc<Script>, bool)> {
        let script = self.scripts.get(&name.to_ascii_lowercase())?;
        let mut last = script.last.lock().unwrap_or_else(PoisonError::into_inner);
        let text = match last.upgrade() {
            Some(kept) => kept.text.clone(),
            None => Library::script(&self.all[script.library].code, script.flags),
        };
        let entry = cache(script.digest, text);
        *last = Arc::downgrade(&entry.0);
        Some(entry)
    }

    /// `FUNCTION LIST`, with the arguments after these words.
    fn list(&self, mut args: &[Blob]) -> Result<Reply, Failure> {
        let (mut with_code, mut pattern) = (false, None);
        while let [word, rest @ ..] = args {
            args = match (word.to_ascii_uppercase().as_slice(), rest) {
                (b"WITHCODE", _) if !with_code => {
                    with_code = true;
                    rest
                }
                (b"LIBRARYNAME", [text, rest @ ..]) if pattern.is_none() && text.len() <= PATTERN_BYTES_MAX => {
                    pattern = Some(Pattern::new(&text.to_ascii_lowercase()));
                    rest
                }
                _ => return Err(Failure::generic(format!("Unknown argument {:.64}", String::from_utf8_lossy(word)))),
            };
        }
        let is_listed = |it: &&Library| {
            pattern.as_ref().is_none_or(|pattern| pattern.matches(it.name.to_ascii_lowercase().as_bytes()))
        };
        Ok(Reply::List(self.all.iter().filter(is_listed).map(|library| library.describe(with_code)).collect()))
    }

    fn stats(&self) -> Reply {
        let map = |pairs: Vec<(&'static str, Reply)>| {
            Reply::Map(pairs.into_iter().map(|(name, it)| (Reply::fixed(name), it)).collect())
        };
        let counts = vec![
            ("libraries_count", Reply::number(self.all.len())),
            ("functions_count", Reply::number(self.scripts.len())),
        ];
        map(vec![("running_script", Reply::Null), ("engines", map(vec![("LUA", map(counts))]))])
    }
}

impl Executor {
    /// The libraries as they have been since the client's commands have arrived. Without a quorum, the cluster port has those that
    /// this node has seen last.
    pub(super) async fn current_libraries(&mut self, shared: &Shared) -> Result<Arc<Libraries>, Failure> {
        if let Some(libraries) = &self.libraries {
            return Ok(Arc::clone(libraries));
        }
        self.require_cluster(shared).await?;
        if !shared.core.level().has(Feature::Functions) {
            return Ok(Arc::default());
        }
        self.await_quorum(shared).await;
        let server = Arc::clone(&self.server);
        let mut libraries = Arc::clone(&server.libraries.last());
        match &self.ask_hidden(shared, Request::Libraries(libraries.version)).await?[..] {
            [Reply::Number(version), Reply::Text(record)] => {
                libraries = server.libraries.read(shared, version.cast_unsigned(), record.clone()).await?;
            }
            [] if self.port == Port::Standalone || libraries.version == 0 => return Err(no_quorum()),
            _ => {}
        }
        Ok(Arc::clone(self.libraries.insert(libraries)))
    }

    /// The answer to `FUNCTION`, with the arguments after its name.
    pub(super) async fn function(&mut self, shared: &Shared, args: &[Blob]) -> Result<Reply, Failure> {
        let upper =
            |nth: usize| args.get(nth).filter(|it| it.len() < 16).map(|it| it.to_ascii_uppercase()).unwrap_or_default();
        // Clients of Redis Cluster send a change to every node, and expect each to make it.
        let may_be_echo = self.port == Port::Cluster && shared.core.level().has(Feature::RepeatedFunctionChanges);
        let (change, reply) = match (upper(0).as_slice(), &args[1..]) {
            (b"LIST", options) => return self.current_libraries(shared).await?.list(options),
            (b"STATS", []) => return Ok(self.current_libraries(shared).await?.stats()),
            (b"DUMP", []) => return self.dump_libraries(shared).await,
            (b"KILL", []) => return Err(Failure::new(ErrorCode::NotBusy, "No scripts in execution right now.")),
            (b"FLUSH", mode)
                if mode.is_empty() || mode.len() == 1 && matches!(upper(1).as_slice(), b"SYNC" | b"ASYNC") =>
            {
                // Test suites send it whatever their token is.
                if self.current_libraries(shared).await.is_ok_and(|libraries| libraries.all.is_empty()) {
                    self.sync_libraries(shared).await?;
                    return Ok(Reply::OK);
                }
                (Change::Flush(Vec::new()), Reply::OK)
            }
            (b"DELETE", [_])
                if !(may_be_echo && self.check_may_change().is_ok())
                    && self.current_libraries(shared).await?.all.is_empty() =>
            {
                self.sync_libraries(shared).await?;
                return Err(Failure::generic("Library not found"));
            }
            (b"DELETE", [name]) => (Change::Delete(String::from_utf8_lossy(name).into_owned()), Reply::OK),
            (b"LOAD", [options @ .., code]) if options.is_empty() || options.len() == 1 && upper(1) == b"REPLACE" => {
                let loaded = self.load_libraries(shared, vec![code.clone()]).await?;
                let name = Reply::text(loaded[0].name.clone());
                (if options.is_empty() { Change::Append(loaded) } else { Change::Replace(loaded) }, name)
            }
            (b"RESTORE", [payload] | [payload, _]) => {
                let change = match (args.len(), upper(2).as_slice()) {
                    (2, _) | (_, b"APPEND") => Change::Append,
                    (_, b"REPLACE") => Change::Replace,
                    (_, b"FLUSH") => Change::Flush,
                    _ => {
                        return Err(Failure::generic(
                            "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                        ));
                    }
                };
                (change(self.load_libraries(shared, functions::codes_in(payload)?).await?), Reply::OK)
            }
            _ => {
                return Err(Failure::generic(
                    "unknown subcommand or wrong number of arguments; there are DELETE, DUMP, FLUSH, LIST, LOAD, RESTORE and STATS",
                ));
            }
        };
        self.check_may_change()?;
        self.libraries = None;
        let change = change.encode()?;
        let sent = may_be_echo.then(|| digest(&change));
        let request = match &sent {
            Some(digest) => Request::ChangeLibrariesAt(&change, digest, shared.core.node().slot),
            None => Request::ChangeLibraries(&change),
        };
        let has_written = std::mem::replace(&mut self.has_written, true);
        let changed = self.ask_hidden(shared, request).await;
        self.has_written = has_written || changed.is_ok();
        changed.map(|_| reply)
    }

    async fn dump_libraries(&mut self, shared: &Shared) -> Result<Reply, Failure> {
        let libraries = self.current_libraries(shared).await?;
        let bytes: usize = libraries.all.iter().map(|library| library.code.len()).sum();
        let mut charge = shared.pool.reserve(Purpose::Request, bytes)?;
        let dumped = spawn_blocking(move || {
            let Blob(payload) = functions::dump(&libraries.all);
            charge.force(payload.len());
            Reply::Text(Blob(charge.attach_to(payload)))
        });
        dumped.await.map_err(|_| Failure::generic("internal error; see the node's log"))
    }

    /// For a change that finds nothing to do. Its answer tells of an earlier change, which may be on no disk yet.
    async fn sync_libraries(&self, shared: &Shared) -> Result<(), Failure> {
        let space = Request::key().space();
        shared.check_syncable(space).await?;
        Ok(shared.sync_what_was_read(space, self.arrival, TIMEOUT).await?)
    }

    /// Only a client that may write every key may change libraries, because a function runs with its caller's token.
    fn check_may_change(&self) -> Result<(), Failure> {
        let may = self.may_write_all();
        if may { Ok(()) } else { Err(Failure::new(ErrorCode::NoPerm, needs_write_role(", and without prefixes"))) }
    }

    async fn load_libraries(&mut self, shared: &Shared, codes: Vec<Blob>) -> Result<Vec<Library>, Failure> {
        self.require_cluster(shared).await?;
        if !shared.core.level().has(Feature::Functions) {
            return Err(needs_upgrade("functions work"));
        }
        self.check_may_change()?;
        if codes.iter().map(|code| code.len()).sum::<usize>() > LIBRARIES_BYTES_MAX {
            return Err(Failure::generic(format!("all libraries may have {} MiB together", LIBRARIES_BYTES_MAX >> 20)));
        }
        check_lua(&shared.pool, move |lua| codes.into_iter().map(|code| lua.load_library(code)).collect()).await
    }
}
