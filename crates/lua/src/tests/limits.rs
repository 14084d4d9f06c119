//! Scripts that would run for ever, take all memory, or overflow a stack. If the limit is broken, such a test doesn't
//! end.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::MemorySource;

/// Ways to catch the error of `f`, and to go on for ever.
pub(super) const CATCHERS: [&str; 6] = [
    "f()",
    "while true do pcall(f) end",
    "while true do xpcall(f, function() while true do end end) end",
    "while true do coroutine.resume(coroutine.create(f)) end",
    "while true do pcall(coroutine.wrap(f)) end",
    "while true do load(f) end",
];
/// A table of 30 entries whose length is 2^29.
const SPARSE: &str = "local code = '' for i = 0, 29 do code = code .. '[' .. 2^i .. '] = 1, ' end
    local sparse = loadstring('return {' .. code .. '}')()";

fn hurried() -> Runner {
    let lua = LuaInterpreter::with_time_max(Duration::from_millis(20));
    Runner { lua, memory_bytes_max: 1024 * MIB, ..Runner::new(false) }
}

#[test]
fn a_script_has_half_a_second() {
    let mut runner = Runner { lua: LuaInterpreter::new(), ..Runner::new(true) };
    assert_eq!(runner.answer("while true do end"), "-ERR Error running script: it took longer than 500 ms");
}

/// Scripts that take very long, each in another way.
pub(super) fn endless_scripts() -> Vec<String> {
    let texts = [
        "local function f() return f() end f()",
        "while true do redis.call('ping') end",
        "xpcall(error, function() while true do end end)",
        "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)",
        "string.find(('a'):rep(100), ('a*'):rep(30) .. 'b')",
        "string.match(('a'):rep(1e6), '.-.-b')",
        "string.gsub(('('):rep(1e7), '%b()', '')",
        "string.gmatch(('a'):rep(1e6), '[' .. ('b'):rep(1e6) .. ']')()",
        "string.gsub(('a'):rep(1e6), '', ('%1'):rep(1e6))",
        "local a = ('\\0'):rep(2e6) local t = {} for i = 1, 1e4 do t[i] = a end table.sort(t)",
        "local a = ('\\0'):rep(2e6) while a <= a do end",
        "while true do (''):rep(2^31 - 1) end",
        "loadstring('return a' .. (' or a'):rep(1e6))",
        "load(math.random)",
        "while true do collectgarbage() end",
        "local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
        "local t = {} for i = 1, 60 do t[i] = t end cmsgpack.pack(t)",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2^31 - 1] = 1})",
        &format!("{SPARSE} while true do table.foreachi(sparse, redis.debug) end"),
    ];
    texts.map(str::to_owned).to_vec()
}

#[test]
fn a_script_ends_in_time_whatever_it_does() {
    for text in endless_scripts() {
        hurried().fails(&text, "it took longer than 20 ms");
    }
}

#[test]
fn a_script_cannot_catch_its_end() {
    for catcher in CATCHERS {
        let text = |work: &str| format!("local function f() {work} end {catcher}");
        hurried().fails(&text("while true do end"), "it took longer");
        let mut runner = Runner::new(true);
        for work in ["local s = 'x' while true do s = s .. s end", "('x'):rep(2^30)", "local t while 1 do t = {t} end"]
        {
            assert_eq!(runner.run(&text(work)), Err(ScriptError::OutOfMemory), "{work} {catcher}");
        }
        assert_eq!(runner.run(&text("redis.pcall('halt') redis.call('ping')")), Err(ScriptError::Halted));
        assert_eq!((runner.host.calls, runner.answer("return 1").as_str()), (1, ":1"));
    }
}

#[test]
fn result_or_command_that_repeats_one_value_hits_the_memory_limit() {
    let mut runner = Runner::new(true);
    let many = "local s, t = ('x'):rep(1e5), {} for i = 1, 100 do t[i] = ";
    for work in [
        "s end return t",
        "{ok = s} end return t",
        "{err = s} end return t",
        "{map = {[s] = 1}} end return t",
        "s end redis.pcall('echo', unpack(t))",
        "s end cjson.encode(t)",
        "s end cmsgpack.pack(t)",
        "s end struct.pack(('s'):rep(100), unpack(t))",
        "s end s:gsub('.', s)",
        "s end load(function() return s end)",
        "s end local function f() (s .. 'y'):gsub('y', f) end f()",
        "1 end for i = 1, 60 do t = {t, t} end return t",
    ] {
        assert_eq!(runner.run(&format!("{many}{work}")), Err(ScriptError::OutOfMemory), "{work}");
    }
    assert_eq!(runner.host.calls, 0);
}

#[test]
fn a_lack_of_memory_is_reported_wherever_it_happens() {
    for work in [
        "redis.call('echo', unpack(t))",
        "pcall(redis.call, 'echo', unpack(t))",
        "select('#', ('x'):rep(7000):byte(1, -1))",
        "table.concat(t, 'separator')",
        "coroutine.wrap(function(...) return ... end)(unpack(t))",
        "cjson.decode(cjson.encode(t))",
        "assert(loadstring('return {' .. table.concat(t, ',') .. '}'))",
    ] {
        let text = format!("local t = {{}} for i = 1, 7000 do t[i] = 'a' end local it = {work} return 1");
        let run = |kib: usize| Runner { memory_bytes_max: kib << 10, ..Runner::new(true) }.run(&text);
        let first_other = (0..1024).step_by(16).map(run).find(|outcome| *outcome != Err(ScriptError::OutOfMemory));
        assert_eq!(first_other, Some(Ok(Reply::Number(1))), "{work}");
    }
}

#[test]
fn neither_garbage_nor_other_scripts_count_against_a_run() {
    let mut runner = Runner::new(true);
    runner.answer(&format!("return '{}'", "a".repeat(MIB)));
    runner.memory_bytes_max = MIB;
    let text =
        "local kept = ('a'):rep(6e5) for i = 1, 2e4 do local garbage = {i, i, i, i, i, i, i, i} end return #kept";
    for _ in 0..3 {
        assert_eq!(runner.answer(text), ":600000");
    }
}

/// Grants up to 8 MiB, and notes the most that it has granted.
#[derive(Debug, Default)]
struct EightMib(AtomicUsize);

impl MemorySource for EightMib {
    fn grant(&self, bytes: usize) -> Option<usize> {
        (bytes <= 8 * MIB).then(|| self.0.fetch_max(bytes, Ordering::Relaxed)).map(|_| bytes)
    }
}

#[test]
fn a_run_asks_its_source_for_values_buffers_and_results_but_keeps_little_garbage() {
    let (mut runner, source) = (Runner::new(true), Arc::new(EightMib::default()));
    runner.lua = runner.lua.drawing_from(Arc::<EightMib>::clone(&source));
    runner.memory_bytes_max = 64 * MIB;
    for (text, expected_mib) in [
        ("return 1", 0..1),
        ("return #('a'):rep(3 * 2^20)", 6..7),
        ("local a = ('a'):rep(2^20) return {a, a, a, a, a}", 6..7),
        ("for i = 1, 200 do local garbage = ('a'):rep(3e5 + i) end", 0..4),
    ] {
        assert!(runner.run(text).is_ok(), "{text}");
        let mib = source.0.swap(0, Ordering::Relaxed) / MIB;
        assert!(expected_mib.contains(&mib), "{text}: {mib} MiB");
    }
    for text in ["pcall(string.rep, 'a', 9 * 2^20)", "local all = {} for i = 1, 2e5 do all[i] = {i} end"] {
        assert_eq!(runner.run(text), Err(ScriptError::OutOfMemory), "{text}");
    }
}

#[test]
fn arguments_that_would_crash_or_stall_lua_are_refused() {
    let mut runner = Runner::new(true);
    runner.fails("return unpack({1}, 0, 2^31 - 1)", "too many results");
    runner.fails("return unpack({1}, '-2147483648', 0)", "too many results");
    runner.fails("table.insert({}, -2^31, 1)", "too many items to move");
    runner.fails(&format!("{SPARSE} table.remove(sparse, 1)"), "too many items to move");
    runner.fails("return cmsgpack.unpack(('\\1'):rep(9000))", "stack overflow");
    runner.fails("return struct.unpack(('b'):rep(9000), ('a'):rep(9000))", "stack overflow");
    runner.fails("return cmsgpack.unpack('\\129\\203\\255\\255\\0\\0\\0\\0\\0\\0\\1')", "table index is NaN");
    runner.fails("string.find('a', ('()'):rep(33))", "too many captures");
    for search in ["find(p)", "match(p)", "gmatch(p)()", "gfind(p)()", "gsub(p, '')"] {
        runner.fails(&format!("local s, p = ('a'):rep(3e5), ('a?'):rep(3e5) return s:{search}"), "too complex");
    }
}

#[test]
fn a_result_has_at_most_128_levels() {
    let mut runner = Runner::new(true);
    for wrap in ["{t}", "{map = {a = t}}", "{set = {[t] = true}}"] {
        let nested = |levels| format!("local t = 1 for i = 1, {levels} do t = {wrap} end return t");
        assert!(runner.run(&nested(128)).is_ok());
        runner.fails(&nested(129), "more than 128 levels");
    }
}

/// Scripts that recurse in C for as long as they can. Below `depth` they also call a function that recurses.
pub(super) fn recursing_scripts(depth: usize) -> Vec<String> {
    let mut texts = Vec::new();
    for recurse in ["string.gsub('a', 'a', f)", "load(f)", "table.sort({1, 2}, f)", "coroutine.wrap(f)()"] {
        for work in [
            "cjson.encode(loop)",
            "cjson.decode(('{\"a\":'):rep(1e4))",
            "cmsgpack.unpack(('\\145'):rep(1e4))",
            "assert(loadstring(('f(function() '):rep(1e3)))",
        ] {
            let text = format!(
                "cjson.encode_max_depth(1e9) cjson.decode_max_depth(1e9)
                    local loop, depth, failed = {{}}, 0, 0 loop.a = loop
                    local function f()
                        depth = depth + 1
                        if depth > {depth} and not pcall(function() {work} end) then failed = 1 end
                        {recurse}
                    end
                    pcall(f) return failed"
            );
            texts.push(text);
        }
    }
    texts
}

#[test]
fn the_deepest_recursion_fits_into_the_stack_of_a_thread() {
    let deepest = || {
        let mut runner = Runner { memory_bytes_max: 64 * MIB, ..Runner::new(true) };
        for text in recursing_scripts(190) {
            assert_eq!(runner.answer(&text), ":1", "{text}");
        }
    };
    // A quarter of 2 MiB is left to the caller.
    let thread = std::thread::Builder::new().stack_size(3 * MIB / 2).spawn(deepest).expect("a thread");
    thread.join().expect("no test has failed");
}

/// In a debug build, Lua aborts if a function pushes a value without a free slot.
#[test]
fn a_protected_call_has_a_slot_for_its_status_beside_any_number_of_results() {
    let mut runner = Runner::new(true);
    for call in [
        "pcall(many)",
        "xpcall(many, error)",
        "select(2, pcall(pcall, many))",
        "coroutine.resume(coroutine.create(many))",
    ] {
        for count in [0, 19, 20, 21, 22, 100, 7000] {
            let script =
                format!("local function many() return unpack({{}}, 1, {count}) end return select('#', {call})");
            assert_eq!(runner.answer(&script), format!(":{}", count + 1), "{script}");
        }
    }
}
