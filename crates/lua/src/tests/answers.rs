//! Scripts give the same results and errors as in Redis.

use super::*;

/// The scripts of answers.txt, each with its answer.
pub(super) fn cases() -> Vec<(String, &'static str)> {
    let is_comment = |line: &&str| line.is_empty() || line.starts_with("# ");
    let lines: Vec<&str> = include_str!("answers.txt").lines().filter(|line| !is_comment(line)).collect();
    lines.chunks(2).map(|case| (case[0].replace('¶', "\n"), case[1].trim_start())).collect()
}

#[test]
fn scripts_get_the_answers_of_redis() {
    let mut runner = Runner::new(true);
    // The second time they are compiled already.
    for (text, answer) in cases().into_iter().chain(cases()) {
        assert_eq!(runner.answer(&text), answer, "{text}");
    }
}

#[test]
fn replies_have_the_types_of_the_protocol_that_the_script_has_set() {
    let mut runner = Runner::new(true);
    let resp3 = runner.answer("redis.setresp(3) return server.call('every')");
    assert_eq!(resp3, "*5 %1 $1 a ~1 :1 ,1.5 (1.5 =7 txt:1.5 #f");
    assert_eq!(runner.answer("return redis.call('every')"), "*6 *2 $1 a *1 :1 $3 1.5 $3 1.5 $3 1.5 :0 _");
}

#[test]
fn a_script_can_ask_for_its_rights_the_version_and_the_time() {
    let mut runner = Runner::new(true);
    assert_eq!(runner.answer("return {redis.acl_check_cmd('get', 'k'), redis.acl_check_cmd('set')}"), "*2 :1 _");
    runner.fails("redis.acl_check_cmd('nope')", "Invalid command passed");
    assert_eq!(runner.answer("return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}"), "*2 $5 7.4.0 :459776");
    assert_eq!(runner.answer("local start = os.clock() repeat until os.clock() > start return 1"), ":1");
    assert_eq!(runner.host.calls, 0);
}

#[test]
fn a_script_is_checked_without_running_it() {
    let mut lua = Runner::new(true).lua;
    let mut compile = |text: &[u8]| lua.compile(text, &digest(text)).map_err(|failure| failure.to_string());
    assert_eq!(compile(b"#!lua flags=no-writes\nredis.call('panic')"), Ok(()));
    assert_eq!(compile(b"#!js\n"), Err("ERR Unexpected engine in script shebang: #!js".to_owned()));
    let refused = |why| Err(format!("ERR Error compiling script (new function): user_script:{why}"));
    assert_eq!(compile(b"#!lua\nreturn ("), refused("2: unexpected symbol near '<eof>'"));
    assert_eq!(compile(b"\x1bLua"), refused("1: unexpected symbol near 'char(27)'"));
}

#[test]
fn without_strict_globals_the_scripts_of_earlier_releases_run() {
    let mut runner = Runner::new(false);
    for (text, answer) in [
        ("return unknown", "_"),
        ("count = 1 function more() count = count + 1 end more() return count", ":2"),
        ("function string.twice(it) return it .. it end return ('a'):twice()", "$2 aa"),
        ("table.unpack = table.unpack or unpack return table.unpack({7})", ":7"),
        ("redis, KEYS = nil, 3 return {redis == nil, KEYS}", "*2 :1 :3"),
        ("setmetatable(_G, {__index = function(_, name) return name end}) return ARGV[1] .. b", "$2 5b"),
        ("getmetatable('').__mod = string.format return '%d' % 1", "$1 1"),
        ("local n = 0 for name in next, math do math[name], n = nil, n + 1 end return {n, next(math)}", "*1 :31"),
        ("rawset(_G, 'a', 1) return {a, rawget(string, 'len')('ab'), getmetatable(table) == nil}", "*3 :1 :2 :1"),
        ("setfenv(1, {a = 4}) return a", ":4"),
        ("redis.log('anything') return {redis.status_reply(1, 2), redis.error_reply('LOCKED')}", "*2 +1 -ERR LOCKED"),
        ("return math.huge", ":9223372036854775807"),
        ("return #string.match(('a'):rep(200), ('a?'):rep(200))", ":200"),
    ] {
        assert_eq!(runner.answer(text), answer, "{text}");
    }
}
