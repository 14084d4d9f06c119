//! A script can't leave anything behind that the next script sees.

use std::panic::{self, AssertUnwindSafe};

use super::*;

/// Describes all that a script can reach.
const SURVEY: &str = "
    local seen, lines = {}, {cjson.encode(1 / 3), collectgarbage('setpause'), ('a'):upper(), tostring(redis.call('get', 1))}
    local function visit(path, value)
        lines[#lines + 1] = path .. '=' .. (type(value) == 'string' and value or type(value))
        if type(value) ~= 'table' or seen[value] then return end
        seen[value] = true
        local names = {}
        for name in pairs(value) do names[#names + 1] = name end
        table.sort(names)
        for _, name in ipairs(names) do visit(path .. '.' .. name, value[name]) end
        visit(path .. '^', getmetatable(value))
    end
    visit('_G', _G) visit('thread', getfenv(0)) visit('chunk', getfenv(1)) visit('strings', getmetatable(''))
    return table.concat(lines, ' ')";

const CHANGES: [&str; 22] = [
    "left = 1",
    "type = nil",
    "_G._G = 1",
    "KEYS[2], ARGV.left = 1, 1",
    "string.upper = string.lower",
    "server.call = nil",
    "rawset(cjson, 'left', 1)",
    "rawset(rawget(_G, 'math'), 'left', 1)",
    "table.insert(bit, 1)",
    "setmetatable(os, {left = 1})",
    "getmetatable(_G).__index.left = 1",
    "getmetatable(struct).__index.left = 1",
    "getmetatable('').__index = {}",
    "getmetatable('').__index.left = 1",
    "rawset(getmetatable(''), '__metatable', 1)",
    "select(2, pairs(table)).left = 1",
    "for _, it in next, _G do pcall(rawset, it, 'left', 1) end",
    "table.foreach(_G, function(_, it) pcall(rawset, it, 'left', 1) end)",
    "setfenv(0, {left = 1})",
    "getfenv(type).left = 1",
    "loadstring('left = 1')()",
    "redis.setresp(3) cjson.encode_number_precision(2) collectgarbage('setpause', 1)",
];

#[test]
fn a_script_leaves_nothing_behind() {
    for is_strict in [false, true] {
        let fresh = Runner::new(is_strict).answer(SURVEY);
        assert!(fresh.contains("_G.string.upper=function"), "{fresh}");
        let mut runner = Runner::new(is_strict);
        for change in CHANGES {
            for (changes_strictly, ending) in [(false, ""), (false, "error()"), (true, "")] {
                runner.is_strict = changes_strictly;
                runner.answer(&format!("{change} {ending}"));
                runner.is_strict = is_strict;
                assert!(runner.answer(SURVEY) == fresh, "{change} {ending}");
            }
        }
    }
}

#[test]
fn a_script_leaves_nothing_to_its_own_next_run() {
    let mut runner = Runner::new(false);
    for _ in 0..2 {
        assert_eq!(runner.answer("local before = left setfenv(1, {left = 1}) return before"), "_");
    }
    let seeded = "local before = math.random() math.randomseed(1) return tostring(before)";
    assert_ne!([runner.answer(seeded), runner.answer(seeded)][1], runner.answer(seeded));
}

#[test]
fn a_script_reaches_nothing_outside() {
    let mut runner = Runner::new(false);
    for name in "dofile loadfile print newproxy require module io debug package os.exit os.getenv".split(' ') {
        assert_eq!(runner.answer(&format!("return type({name})")), "$3 nil", "{name}");
    }
    let load =
        "local code = string.dump(function() end) return load(function() local it = code code = nil return it end)";
    assert_eq!(runner.answer(load), "_");
}

#[test]
fn an_idle_interpreter_keeps_its_scripts_but_little_else() {
    let mut runner = Runner::new(false);
    let long = format!("return #'{}'", "a".repeat(MIB));
    assert_eq!(runner.answer(&long), format!(":{MIB}"));
    assert!(runner.lua.idle_bytes() > MIB);
    for number in 0..400 {
        runner.answer(&format!("return {number}, '{number}{}'", "a".repeat(20_000)));
        assert!(runner.lua.idle_bytes() < 5 * MIB);
    }
    let mut runner = Runner::new(false);
    for keep in ["left = it", "KEYS[1] = it", "setfenv(1, {it})", "setfenv(0, {it})", "string.left = it"] {
        assert_eq!(runner.answer(&format!("local it = ('a'):rep(3e6) {keep}")), "_");
        assert!((1..MIB / 2).contains(&runner.lua.idle_bytes()), "{keep}");
    }
}

#[test]
fn an_interpreter_survives_a_panic_of_its_host_and_moves_between_threads() {
    let mut runner = Runner::new(false);
    let panicked = panic::catch_unwind(AssertUnwindSafe(|| runner.run("left = 1 pcall(redis.call, 'panic')")));
    assert!(panicked.is_err());
    assert_eq!(runner.answer("return left"), "_");
    assert_eq!(std::thread::spawn(move || runner.answer("return left")).join().ok().as_deref(), Some("_"));
}
