//! Compiles scripts, keeps them, and runs them one after the other in the same Lua state.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::functions::{Function, Library};
use jumpgate_commands::script::{self, Digest, Flags, Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Reply};

use crate::meter::{Limits, MemorySource, Meter, Stop, TimeSource};
use crate::run::{Loading, Run};
use crate::vm::{self, Error, Return, Slot, Stack, Value, Vm};
use crate::{library, reply, sandbox};

/// The time limit of a run, including its commands, unless a [`TimeSource`] gives more.
const TIME_MAX: Duration = Duration::from_millis(500);
/// The same for a short run. It counts steps, so this only ends runs whose steps are far slower than usual.
const SHORT_TIME_MAX: Duration = Duration::from_millis(1);
/// The memory for [`LuaInterpreter::compile`].
const COMPILE_BYTES_MAX: usize = 64 << 20;
/// The least that one script counts in the cache. When the cache is full, it is emptied.
const CACHE_ENTRY_BYTES: usize = 512;
/// The memory that an idle state may hold, in addition to its cached scripts and as much garbage.
const IDLE_BYTES_MAX: usize = 512 << 10;
/// Above this size, making a new state is cheaper than collecting the garbage.
const COLLECT_BYTES_MAX: usize = 8 << 20;

/// Returns the globals that Redis has while it loads a library. Here a library also has those of its functions.
const LOADING_GLOBALS_OF_REDIS: &[u8] = b"
    local function only(entries, prefix)
        local function read(_, name)
            return entries[name] or error('it uses ' .. prefix .. tostring(name) .. ' outside of its functions', 2)
        end
        return setmetatable({}, {__index = read, __newindex = function() error('it changes a global table', 2) end})
    end
    local entries = {}
    for name in ('register_function log LOG_DEBUG LOG_VERBOSE LOG_NOTICE LOG_WARNING REDIS_VERSION REDIS_VERSION_NUM'):gmatch('%S+') do
        entries[name] = redis[name]
    end
    return only({redis = only(entries, 'redis.')}, '')";

/// Runs scripts, one at a time. It needs a thread with 2 MiB of stack.
#[derive(Debug)]
pub struct LuaInterpreter {
    /// Made for the first script, and again after a run that was stopped.
    state: Option<State>,
    limits: Limits,
    time_max: Duration,
    /// `None` unless the interpreter is for short runs.
    steps_max: Option<usize>,
    /// The steps of the last run.
    steps: usize,
    source: Option<Arc<dyn MemorySource>>,
    time_source: Option<Arc<dyn TimeSource>>,
    /// Gives each run another seed for `math.random`.
    seeds: RandomState,
    runs: u64,
}

/// Runs scripts on a thread that others wait for, within a small budget. It needs 384 KiB of the thread's stack.
///
/// A script that exceeds the budget ends with [`ScriptError::Halted`] or [`ScriptError::OutOfMemory`], which it can't
/// catch. Any other result is the one that a [`LuaInterpreter`] gives.
#[derive(Debug)]
pub struct ShortLua(LuaInterpreter);

impl ShortLua {
    /// An interpreter that has no Lua state yet. A run that has taken a millisecond asks `source` for more time.
    #[must_use]
    pub fn new(source: Arc<dyn TimeSource>) -> Self {
        Self(LuaInterpreter { limits: Limits::SHORT, ..LuaInterpreter::with_time_max(SHORT_TIME_MAX).timed_by(source) })
    }

    /// Runs a script for about `steps_max` steps at most, and also returns the steps that it took. A step takes a few
    /// nanoseconds. Compiling, library functions and collecting garbage count, and the script's commands don't.
    pub fn run(
        &mut self,
        call: &ScriptCall<'_>,
        host: &mut dyn Host,
        steps_max: usize,
    ) -> (Result<Reply, ScriptError>, usize) {
        self.0.steps_max = Some(steps_max);
        let result = self.0.run(call, host);
        (result, self.0.steps)
    }

    /// See [`LuaInterpreter::forget`].
    pub fn forget(&mut self) {
        self.0.forget();
    }

    /// See [`LuaInterpreter::idle_bytes`].
    #[must_use]
    pub fn idle_bytes(&self) -> usize {
        self.0.idle_bytes()
    }
}

#[derive(Debug)]
struct State {
    vm: Vm,
    cached_bytes: usize,
}

impl Default for LuaInterpreter {
    fn default() -> Self {
        Self::with_time_max(TIME_MAX)
    }
}

impl LuaInterpreter {
    /// An interpreter that has no Lua state yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes each run ask `source` for its memory. A run that is refused ends with [`ScriptError::OutOfMemory`].
    #[must_use]
    pub fn drawing_from(self, source: Arc<dyn MemorySource>) -> Self {
        Self { state: None, source: Some(source), ..self }
    }

    /// Makes each run ask `source` for more time when the time that its host gave is over.
    #[must_use]
    pub fn timed_by(self, source: Arc<dyn TimeSource>) -> Self {
        Self { state: None, time_source: Some(source), ..self }
    }

    /// Frees the Lua state, with the compiled scripts.
    pub fn forget(&mut self) {
        self.state = None;
    }

    pub(crate) fn with_time_max(time_max: Duration) -> Self {
        Self {
            state: None,
            limits: Limits::LONG,
            time_max,
            steps_max: None,
            steps: 0,
            source: None,
            time_source: None,
            seeds: RandomState::new(),
            runs: 0,
        }
    }

    /// The memory that Lua holds between runs.
    #[must_use]
    pub fn idle_bytes(&self) -> usize {
        self.state.as_ref().map_or(0, |state| state.vm.meter().allocated())
    }

    /// Checks a script without running it. `digest` must be that of `text`.
    ///
    /// # Errors
    /// If its flags or its syntax are invalid.
    pub fn compile(&mut self, text: &[u8], digest: &Digest) -> Result<(), Failure> {
        let compiled = self.limited(COMPILE_BYTES_MAX, None, |stack, cached_bytes| {
            push_script(stack, text, digest, false, cached_bytes).map(|compiled| compiled.map(|()| Reply::OK))
        });
        match compiled {
            Ok(_) => Ok(()),
            Err(ScriptError::Failed(failure)) => Err(failure),
            Err(ScriptError::OutOfMemory | ScriptError::Halted) => Err(compile_failure(b"not enough memory")),
        }
    }

    /// Runs the `code` of a library, to see which functions it registers.
    ///
    /// # Errors
    /// If it is invalid, fails or registers none.
    pub fn load_library(&mut self, code: Blob) -> Result<Library, Failure> {
        let (name, text, mut functions) = (Library::name_in(&code)?, Library::script(&code, 0), Vec::<Function>::new());
        let loaded = self.limited(COMPILE_BYTES_MAX, None, |stack, cached_bytes| {
            *stack.run() = Run { is_strict: true, loading: Some(Loading::default()), ..Run::default() };
            if let Err(failure) = push_script(stack, &text, &library::digest(&text), true, cached_bytes)? {
                return Ok(Err(failure));
            }
            let ended = call_script(stack);
            functions = stack.run().loading.take().unwrap_or_default().functions;
            match ended {
                Err(Error::Thrown) => {
                    stack.run().failed_at = None;
                    Ok(Err(Failure::generic(format!("Error registering functions: {}", pop_line(stack)?))))
                }
                ended => ended.map(|()| Ok(Reply::OK)),
            }
        });
        match loaded {
            Ok(_) if functions.is_empty() => Err(Failure::generic("No functions registered")),
            Ok(_) => Ok(Library { name, code, functions }),
            Err(ScriptError::Failed(failure)) => Err(failure),
            Err(ScriptError::OutOfMemory | ScriptError::Halted) => {
                Err(Failure::generic("the library needs too much memory"))
            }
        }
    }

    /// Runs the `code` of a library with the few globals that Redis allows outside of functions.
    ///
    /// # Errors
    /// Why Redis would refuse it.
    pub fn check_library_for_redis(&mut self, code: &[u8]) -> Result<(), String> {
        let text = Library::script(code, 0);
        let loaded = self.limited(COMPILE_BYTES_MAX, None, |stack, cached_bytes| {
            *stack.run() = Run { is_strict: true, loading: Some(Loading::default()), ..Run::default() };
            if let Err(failure) = push_script(stack, &text, &library::digest(&text), true, cached_bytes)? {
                return Ok(Err(failure));
            }
            let library = stack.top();
            stack.compile(LOADING_GLOBALS_OF_REDIS, b"@globals")?;
            call_script(stack)?;
            stack.set_environment(library);
            stack.push_copy(library)?;
            stack.call(0, None).map(|()| Ok(Reply::OK))
        });
        match loaded {
            Ok(_) => Ok(()),
            Err(ScriptError::Failed(failure)) => Err(failure.detail.into_owned()),
            Err(ScriptError::OutOfMemory | ScriptError::Halted) => Err("it needs too much memory".to_owned()),
        }
    }

    /// Does `work` within the limits, and cleans the state afterwards. If it panics, the state is dropped.
    fn limited(
        &mut self,
        bytes_max: usize,
        host: Option<&mut dyn Host>,
        work: impl FnOnce(&mut Stack<'_>, &mut usize) -> vm::Result<Result<Reply, Failure>>,
    ) -> Result<Reply, ScriptError> {
        let mut state = self
            .state
            .take()
            .unwrap_or_else(|| State::new(Meter::new(self.limits, self.source.clone(), self.time_source.clone())));
        let time_left = host.as_ref().map_or(Duration::MAX, |host| host.time_left());
        state.vm.meter().start(self.time_max.min(time_left), self.steps_max.unwrap_or(usize::MAX), bytes_max);
        let outcome = state.vm.enter(host, |stack| {
            let thrown = |stack: &Stack<'_>| Failure::generic(reply::line_of(message(stack)));
            work(stack, &mut state.cached_bytes).unwrap_or_else(|_| Err(thrown(stack)))
        });
        self.steps = state.vm.meter().steps();
        match state.vm.meter().reason() {
            None => {
                self.state = state.cleaned();
                outcome.map_err(ScriptError::Failed)
            }
            Some(Stop::OutOfTime) if self.steps_max.is_none() => {
                let detail = format!("Error running script: it took longer than {} ms", self.time_max.as_millis());
                Err(ScriptError::Failed(Failure::generic(detail)))
            }
            Some(Stop::OutOfMemory) => Err(ScriptError::OutOfMemory),
            Some(Stop::OutOfTime | Stop::OutOfSteps | Stop::Halted) => Err(ScriptError::Halted),
        }
    }
}

impl Interpreter for LuaInterpreter {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError> {
        self.runs += 1;
        let run = Run { is_strict: call.has_strict_globals, random: self.seeds.hash_one(self.runs), ..Run::default() };
        self.limited(call.memory_bytes_max, Some(host), |stack, cached_bytes| {
            *stack.run() = run;
            match push_script(stack, call.text, call.digest, call.function.is_some(), cached_bytes)? {
                Ok(()) => execute(stack, call),
                Err(failure) => Ok(Err(failure)),
            }
        })
    }
}

impl State {
    fn new(meter: Meter) -> Self {
        let mut vm = Vm::new(meter);
        let opened = vm.enter(None, |stack| {
            library::open(stack)?;
            sandbox::seal(stack)?;
            stack.push_function(note_failed_line)?;
            stack.store(Slot::ErrorHandler);
            stack.push_table(0).map(|()| stack.store(Slot::Scripts))
        });
        opened.expect("there is no limit yet");
        Self { vm, cached_bytes: 0 }
    }

    /// Cleans the state of everything that the last run left; `None` if the state stays large.
    fn cleaned(mut self) -> Option<Self> {
        let bytes_max = IDLE_BYTES_MAX + 2 * self.cached_bytes;
        self.vm.meter().finish();
        let is_small = self.vm.enter(None, |stack| {
            let run = std::mem::take(&mut *stack.run());
            if run.has_touched_views {
                sandbox::renew(stack)?;
            }
            stack.load(Slot::GlobalsView)?;
            stack.set_thread_environment();
            stack.load(Slot::Globals)?;
            for name in ["KEYS", "ARGV"] {
                stack.push_boolean(false)?;
                stack.set_field(-2, name)?;
            }
            if (bytes_max..COLLECT_BYTES_MAX).contains(&stack.meter().allocated()) {
                stack.collect_garbage();
            }
            Ok::<_, Error>(stack.meter().allocated() < bytes_max)
        });
        (is_small == Ok(true)).then_some(self)
    }
}

/// Pushes the function of a script, from the cache if it is there.
fn push_script(
    stack: &mut Stack<'_>,
    text: &[u8],
    digest: &Digest,
    is_library: bool,
    cached_bytes: &mut usize,
) -> vm::Result<Result<(), Failure>> {
    stack.load(Slot::Scripts)?;
    if stack.get_field(-1, digest)? == Value::Function {
        return Ok(Ok(()));
    }
    if let Err(failure) = Flags::of(text) {
        return Ok(Err(failure));
    }
    // Skip the line of flags but keep its line break, so that the other lines keep their numbers.
    let start = if text.starts_with(b"#!") { memchr::memchr(b'\n', text) } else { None };
    let before = stack.meter().allocated();
    match stack.compile(&text[start.unwrap_or(0)..], if is_library { b"@user_function" } else { b"@user_script" }) {
        Err(Error::Thrown) if is_library => {
            return Ok(Err(Failure::generic(format!("Error compiling function: {}", reply::line_of(message(stack))))));
        }
        Err(Error::Thrown) => return Ok(Err(compile_failure(message(stack)))),
        compiled => compiled?,
    }
    // The collector may have freed something meanwhile.
    let bytes = CACHE_ENTRY_BYTES + stack.meter().allocated().saturating_sub(before).max(text.len());
    let bytes_max = stack.meter().limits.cache_bytes_max;
    if bytes <= bytes_max {
        if *cached_bytes + bytes > bytes_max {
            stack.push_table(0)?;
            stack.store(Slot::Scripts);
            *cached_bytes = 0;
        }
        *cached_bytes += bytes;
        stack.load(Slot::Scripts)?;
        stack.push_copy(-2)?;
        stack.set_field(-2, digest)?;
        stack.pop(1);
    }
    Ok(Ok(()))
}

/// Runs the script at the top.
fn execute(stack: &mut Stack<'_>, call: &ScriptCall<'_>) -> vm::Result<Result<Reply, Failure>> {
    let ended = if let Some(name) = call.function {
        call_function(stack, call, name)
    } else {
        stack.load(Slot::Globals)?;
        for (name, words) in [("KEYS", call.keys), ("ARGV", call.arguments)] {
            push_words(stack, words)?;
            stack.set_field(-2, name)?;
        }
        stack.pop(1);
        call_script(stack)
    };
    match ended {
        Ok(()) => reply::pop_result(stack).map(Ok),
        Err(Error::Thrown) => pop_failure(stack, call).map(Err),
        Err(Error::Stopped) => Err(Error::Stopped),
    }
}

/// Calls the script at the top, and pushes its result or its error.
fn call_script(stack: &mut Stack<'_>) -> vm::Result<()> {
    let script = stack.top();
    stack.load(Slot::GlobalsView)?;
    stack.push_copy(-1)?;
    stack.set_thread_environment();
    stack.set_environment(script);
    stack.load(Slot::ErrorHandler)?;
    stack.push_copy(script)?;
    let ended = stack.call(0, Some(-2));
    // The cache must not keep the script's own environment alive.
    stack.push_table(0)?;
    stack.set_environment(script);
    ended
}

/// Calls the function `name` of the library at the top, and pushes its result or its error.
fn call_function(stack: &mut Stack<'_>, call: &ScriptCall<'_>, name: &[u8]) -> vm::Result<()> {
    stack.run().loading = Some(Loading { wanted: Some(name.to_vec()), ..Loading::default() });
    let loaded = call_script(stack);
    stack.run().loading = None;
    stack.load(Slot::ErrorHandler)?;
    stack.load(Slot::Callback)?;
    stack.push_nil()?;
    stack.store(Slot::Callback);
    loaded.inspect_err(|_| stack.pop(2))?;
    push_words(stack, call.keys)?;
    push_words(stack, call.arguments)?;
    stack.call(2, Some(-4))
}

fn push_words(stack: &mut Stack<'_>, words: &[&[u8]]) -> vm::Result<()> {
    stack.push_table(words.len())?;
    for (number, word) in (1..).zip(words) {
        stack.push_string(word)?;
        stack.set_item(-2, number)?;
    }
    Ok(())
}

/// Handles the error that ends a script, while the functions that have raised it are still known.
fn note_failed_line(stack: &mut Stack<'_>) -> vm::Result<Return> {
    let frame = (1..).map_while(|level| stack.frame(level)).take(8).find(|frame| frame.line > 0);
    stack.run().failed_at = frame.map(|frame| format!("{}:{}", frame.source, frame.line));
    Ok(Return::Values(1))
}

/// The client's answer for the error value at the top.
fn pop_failure(stack: &mut Stack<'_>, call: &ScriptCall<'_>) -> vm::Result<Failure> {
    let mut line = pop_line(stack)?;
    if let Some(place) = stack.run().failed_at.take() {
        let name = call.function.map_or_else(|| library::hexadecimal(call.digest), reply::line_of);
        line += &format!(" script: {name}, on {}.", reply::line_of(place.as_bytes()));
    }
    Ok(reply::failure_of(line))
}

/// Pops the error value at the top, and returns its code and text as one line.
fn pop_line(stack: &mut Stack<'_>) -> vm::Result<String> {
    let is_table = stack.get(-1) == Value::Table;
    if is_table {
        stack.get_field(-1, "err")?;
    }
    stack.coerce_to_string(-1);
    Ok(match stack.get(-1) {
        Value::String(text) if is_table => reply::line_of(text),
        _ if is_table => "ERR unknown error".to_owned(),
        Value::String(text) => format!("ERR {}", reply::line_of(text)),
        Value::Boolean(is_true) => format!("ERR {is_true}"),
        other => format!("ERR {}", other.type_name()),
    })
}

fn compile_failure(message: &[u8]) -> Failure {
    script::compile_failure(&reply::line_of(message))
}

/// The error message at the top.
fn message<'s>(stack: &'s Stack<'_>) -> &'s [u8] {
    if let Value::String(text) = stack.get(-1) { text } else { b"unknown error" }
}
