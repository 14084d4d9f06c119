//! The table of commands, for `COMMAND` and to check arguments and keys.

/// What `COMMAND` says about a command.
#[derive(Debug)]
pub struct Entry {
    /// In lower case.
    pub name: &'static str,
    /// The number of arguments, with the name. A negative number is a minimum.
    pub arity: i8,
    /// Redis' flags, separated by spaces. `write` comes first, and `movablekeys` last.
    pub flags: &'static str,
    /// The position of the first key, that of the last one (from the end if negative), and the step. Zeros without keys.
    pub keys: [i8; 3],
    /// Redis' ACL categories, separated by spaces.
    pub categories: &'static str,
    /// The group in Redis' documentation. It selects the parser.
    pub group: &'static str,
    /// The first release of Redis with this command.
    pub since: &'static str,
    /// For `COMMAND DOCS`.
    pub summary: &'static str,
}

impl Entry {
    /// Whether the command may have this many arguments.
    pub const fn takes(&self, args: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { args >= arity } else { args == arity }
    }

    /// Whether it may change a key.
    pub fn is_write(&self) -> bool {
        self.flags.starts_with("write")
    }

    /// Whether scripts are forbidden to call it.
    pub fn is_noscript(&self) -> bool {
        self.flags.split(' ').any(|flag| flag == "noscript")
    }

    /// Whether its third argument is the number of keys, which follow it.
    pub fn counts_keys(&self) -> bool {
        self.flags.ends_with("movablekeys")
    }

    /// The positions of the keys in a command of this many arguments.
    pub fn key_positions(&self, args: usize) -> impl Iterator<Item = usize> {
        let [first, last, step] = self.keys.map(isize::from);
        let last = if last < 0 { args as isize + last } else { last };
        let positions = (first > 0).then_some(first..=last).into_iter().flatten();
        positions.step_by(step.max(1) as usize).map(|position| position as usize)
    }
}

/// Finds a command, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Entry> {
    if let Some(frequent) = FREQUENT.iter().find(|entry| entry.name.as_bytes().eq_ignore_ascii_case(name)) {
        return Some(frequent);
    }
    let by_name = |entry: &Entry| {
        let letters = name.iter().map(u8::to_ascii_lowercase);
        entry.name.bytes().cmp(letters)
    };
    COMMANDS.binary_search_by(by_name).ok().map(|position| &COMMANDS[position])
}

#[allow(clippy::too_many_arguments, reason = "one line for each command is a table")]
const fn entry(
    name: &'static str,
    arity: i8,
    flags: &'static str,
    keys: [i8; 3],
    categories: &'static str,
    group: &'static str,
    since: &'static str,
    summary: &'static str,
) -> Entry {
    Entry { name, arity, flags, keys, categories, group, since, summary }
}

const NO_KEYS: [i8; 3] = [0; 3];
const ONE: [i8; 3] = [1, 1, 1];
const ALL: [i8; 3] = [1, -1, 1];
const PAIRS: [i8; 3] = [1, -1, 2];
const TWO: [i8; 3] = [1, 2, 1];

const ANYTIME: &str = "noscript loading stale fast";
const READ: &str = "readonly fast";
const WRITE: &str = "write fast";
const GROW: &str = "write denyoom fast";
const FILL: &str = "write denyoom";
const KEY_READ: &str = "keyspace read fast";
const KEY_WRITE: &str = "keyspace write fast";
const TEXT_READ: &str = "read string fast";
const TEXT_WRITE: &str = "write string fast";
const SCRIPT: &str = "write noscript movablekeys";
const SCRIPT_READ: &str = "readonly noscript movablekeys";
const SCRIPTING: &str = "slow scripting";

const GET: Entry = entry("get", 2, READ, ONE, TEXT_READ, "string", "1.0.0", "Returns a value");
const SET: Entry = entry("set", -3, FILL, ONE, "write string slow", "string", "1.0.0", "Stores a value");

/// Found without a search.
static FREQUENT: [Entry; 2] = [GET, SET];

/// All commands, sorted by name.
#[rustfmt::skip]
pub static COMMANDS: &[Entry] = &[
    entry("append", 3, GROW, ONE, TEXT_WRITE, "string", "2.0.0", "Adds to the end of a value"),
    entry("asking", 1, "fast", NO_KEYS, "fast connection", "cluster", "3.0.0", "Changes nothing: every node executes any command"),
    entry("auth", -2, ANYTIME, NO_KEYS, "fast connection", "connection", "1.0.0", "Authenticates by a token"),
    entry("client", -2, "", NO_KEYS, "slow connection", "connection", "2.4.0", "Names or describes this connection"),
    entry("cluster", -2, "", NO_KEYS, "slow", "cluster", "3.0.0", "Tells which node serves which hash slots"),
    entry("command", -1, "loading stale", NO_KEYS, "slow connection", "server", "2.8.13", "Describes the commands"),
    entry("config", -2, "", NO_KEYS, "slow", "server", "2.0.0", "Returns settings"),
    entry("copy", -3, FILL, TWO, "keyspace write slow", "generic", "6.2.0", "Copies a value to another key"),
    entry("dbsize", 1, READ, NO_KEYS, KEY_READ, "server", "1.0.0", "Counts the keys"),
    entry("decr", 2, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Subtracts one from a number"),
    entry("decrby", 3, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Subtracts from a number"),
    entry("del", -2, "write", ALL, "keyspace write slow", "generic", "1.0.0", "Deletes keys"),
    entry("delex", -2, WRITE, ONE, TEXT_WRITE, "string", "8.4.0", "Deletes a key if its value equals or differs from another"),
    entry("delifeq", 3, WRITE, ONE, TEXT_WRITE, "string", "9.0.0", "Deletes a key if it has this value"),
    entry("discard", 1, ANYTIME, NO_KEYS, "fast transaction", "transactions", "2.0.0", "Discards a transaction"),
    entry("echo", 2, "loading stale fast", NO_KEYS, "fast connection", "connection", "1.0.0", "Returns its argument"),
    entry("eval", -3, SCRIPT, NO_KEYS, SCRIPTING, "scripting", "2.6.0", "Runs a Lua script"),
    entry("eval_ro", -3, SCRIPT_READ, NO_KEYS, SCRIPTING, "scripting", "7.0.0", "Runs a Lua script that only reads"),
    entry("evalsha", -3, SCRIPT, NO_KEYS, SCRIPTING, "scripting", "2.6.0", "Runs a known Lua script"),
    entry("evalsha_ro", -3, SCRIPT_READ, NO_KEYS, SCRIPTING, "scripting", "7.0.0", "Runs a known Lua script that only reads"),
    entry("exec", 1, "noscript loading stale", NO_KEYS, "slow transaction", "transactions", "1.2.0", "Executes a transaction"),
    entry("exists", -2, READ, ALL, KEY_READ, "generic", "1.0.0", "Counts the existing ones of several keys"),
    entry("expire", -3, WRITE, ONE, KEY_WRITE, "generic", "1.0.0", "Sets a time to live in seconds"),
    entry("expireat", -3, WRITE, ONE, KEY_WRITE, "generic", "1.2.0", "Sets an expiry time in seconds"),
    entry("expiretime", 2, READ, ONE, KEY_READ, "generic", "7.0.0", "Returns the expiry time in seconds"),
    entry("flushall", -1, "write", NO_KEYS, "keyspace write slow dangerous", "server", "1.0.0", "Deletes all keys"),
    entry("flushdb", -1, "write", NO_KEYS, "keyspace write slow dangerous", "server", "1.0.0", "Deletes all keys"),
    GET,
    entry("getdel", 2, WRITE, ONE, TEXT_WRITE, "string", "6.2.0", "Returns a value and deletes its key"),
    entry("getex", -2, WRITE, ONE, TEXT_WRITE, "string", "6.2.0", "Returns a value and changes its expiry"),
    entry("getrange", 4, "readonly", ONE, "read string slow", "string", "2.4.0", "Returns a part of a value"),
    entry("getset", 3, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Stores a value and returns the previous one"),
    entry("hello", -1, ANYTIME, NO_KEYS, "fast connection", "connection", "6.0.0", "Selects the protocol version"),
    entry("incr", 2, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Adds one to a number"),
    entry("incrby", 3, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Adds to a number"),
    entry("incrbyfloat", 3, GROW, ONE, TEXT_WRITE, "string", "2.6.0", "Adds to a decimal number"),
    entry("info", -1, "loading stale", NO_KEYS, "slow dangerous", "server", "1.0.0", "Describes the node and its cluster"),
    entry("keys", 2, "readonly", NO_KEYS, "keyspace read slow dangerous", "generic", "1.0.0", "Lists the keys that match a pattern"),
    entry("mget", -2, READ, ALL, TEXT_READ, "string", "1.0.0", "Returns several values"),
    entry("mset", -3, FILL, PAIRS, "write string slow", "string", "1.0.1", "Stores several values"),
    entry("msetnx", -3, FILL, PAIRS, "write string slow", "string", "1.0.1", "Stores several values if none of the keys exists"),
    entry("multi", 1, ANYTIME, NO_KEYS, "fast transaction", "transactions", "1.2.0", "Begins a transaction"),
    entry("persist", 2, WRITE, ONE, KEY_WRITE, "generic", "2.2.0", "Removes a key's expiry"),
    entry("pexpire", -3, WRITE, ONE, KEY_WRITE, "generic", "2.6.0", "Sets a time to live in milliseconds"),
    entry("pexpireat", -3, WRITE, ONE, KEY_WRITE, "generic", "2.6.0", "Sets an expiry time in milliseconds"),
    entry("pexpiretime", 2, READ, ONE, KEY_READ, "generic", "7.0.0", "Returns the expiry time in milliseconds"),
    entry("ping", -1, "fast", NO_KEYS, "fast connection", "connection", "1.0.0", "Answers PONG"),
    entry("psetex", 4, FILL, ONE, "write string slow", "string", "2.6.0", "Stores a value with a time to live in milliseconds"),
    entry("pttl", 2, READ, ONE, KEY_READ, "generic", "2.6.0", "Returns the remaining milliseconds"),
    entry("quit", -1, ANYTIME, NO_KEYS, "fast connection", "connection", "1.0.0", "Closes the connection"),
    entry("randomkey", 1, "readonly", NO_KEYS, "keyspace read slow", "generic", "1.0.0", "Returns some key"),
    entry("readonly", 1, ANYTIME, NO_KEYS, "fast connection", "cluster", "3.0.0", "Changes nothing: every node executes any command"),
    entry("readwrite", 1, ANYTIME, NO_KEYS, "fast connection", "cluster", "3.0.0", "Changes nothing: every node executes any command"),
    entry("rename", 3, "write", TWO, "keyspace write slow", "generic", "1.0.0", "Renames a key; both names need the same {tag}"),
    entry("renamenx", 3, WRITE, TWO, KEY_WRITE, "generic", "1.0.0", "Renames a key; both names need the same {tag}"),
    entry("reset", 1, ANYTIME, NO_KEYS, "fast connection", "connection", "6.2.0", "Resets the connection"),
    entry("role", 1, "noscript loading stale fast", NO_KEYS, "admin fast dangerous", "server", "2.8.12", "Answers master: every node takes writes"),
    entry("scan", -2, "readonly", NO_KEYS, "keyspace read slow", "generic", "2.8.0", "Lists keys in parts"),
    entry("script", -2, "noscript", NO_KEYS, SCRIPTING, "scripting", "2.6.0", "Remembers Lua scripts on this node"),
    entry("select", 2, "loading stale fast", NO_KEYS, "fast connection", "connection", "1.0.0", "Selects database 0"),
    SET,
    entry("setex", 4, FILL, ONE, "write string slow", "string", "2.0.0", "Stores a value with a time to live in seconds"),
    entry("setnx", 3, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Stores a value if the key is missing"),
    entry("setrange", 4, FILL, ONE, "write string slow", "string", "2.2.0", "Overwrites a part of a value"),
    entry("strlen", 2, READ, ONE, TEXT_READ, "string", "2.2.0", "Returns the length of a value"),
    entry("substr", 4, "readonly", ONE, "read string slow", "string", "1.0.0", "Returns a part of a value"),
    entry("time", 1, "loading stale fast", NO_KEYS, "fast", "server", "2.6.0", "Returns the node's time"),
    entry("touch", -2, READ, ALL, KEY_READ, "generic", "3.2.1", "Counts the existing ones of several keys"),
    entry("ttl", 2, READ, ONE, KEY_READ, "generic", "1.0.0", "Returns the remaining seconds"),
    entry("type", 2, READ, ONE, KEY_READ, "generic", "1.0.0", "Returns the type of a value"),
    entry("unlink", -2, WRITE, ALL, KEY_WRITE, "generic", "4.0.0", "Deletes keys"),
    entry("unwatch", 1, ANYTIME, NO_KEYS, "fast transaction", "transactions", "2.2.0", "Stops watching"),
    entry("wait", 3, "noscript", NO_KEYS, "slow connection", "generic", "3.0.0", "Returns the number of backups that have the last write"),
    entry("watch", -2, ANYTIME, ALL, "fast transaction", "transactions", "2.2.0", "Cancels the next transaction if a key changes"),
];

/// Alternatives to commands of Redis that don't exist here.
#[rustfmt::skip]
const ALTERNATIVES: &[(&str, &str)] = &[
    ("hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen hvals hexpire hpexpire httl hgetdel hgetex hsetex",
     "there are no hashes; store each field under its own key, or all of them as one string"),
    ("blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem lset ltrim rpop rpoplpush rpush rpushx",
     "there are no lists; APPEND adds to a string"),
    ("sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop srandmember srem sscan sunion sunionstore",
     "there are no sets; store a key for each member, and list them with SCAN and MATCH"),
    ("bzmpop bzpopmax bzpopmin zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion zunionstore",
     "there are no sorted sets; keys are listed in their order over HTTP, GET /v1/kv"),
    ("xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim",
     "there are no streams; /v1/feed sends every change of a key"),
    ("psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe monitor",
     "there is no publishing; /v1/feed sends every change of a key"),
    ("fcall fcall_ro function", "there are no stored functions; EVAL runs a script"),
    ("bitcount bitfield bitfield_ro bitop bitpos getbit setbit",
     "there are no bits; GETRANGE and SETRANGE read and write bytes"),
    ("geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore pfadd pfcount pfmerge lcs sort sort_ro digest",
     "values are strings; compute in the program"),
    ("bgrewriteaof bgsave lastsave save dump restore migrate",
     "nothing is on disk; `jumpgate export` and `jumpgate import` save and restore keys"),
    ("failover psync replconf replicaof slaveof sync",
     "nodes replicate by themselves; `jumpgate status` shows how"),
    ("move swapdb", "there is one database; COPY copies within it"),
    ("object memory debug latency slowlog module acl shutdown lolwut",
     "`jumpgate status`, /metrics and the tokens file are for operators"),
];

/// The alternative to a missing command of Redis.
pub fn alternative(name: &[u8]) -> Option<&'static str> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    ALTERNATIVES.iter().find(|(names, _)| names.split(' ').any(|known| known == name)).map(|(_, instead)| *instead)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_whatever_case_and_have_keys_where_they_say() {
        assert!(COMMANDS.is_sorted_by(|left, right| left.name < right.name), "they are searched");
        for entry in COMMANDS {
            assert_eq!(find(entry.name.to_uppercase().as_bytes()).map(|found| found.name), Some(entry.name));
            assert!(alternative(entry.name.as_bytes()).is_none(), "{} is there", entry.name);
        }
        assert!(find(b"lpush").is_none() && find(b"").is_none());
        assert!(
            alternative(b"LPUSH").is_some_and(|instead| instead.contains("no lists")) && alternative(b"foo").is_none()
        );
        let keys = |name: &[u8], args| find(name).expect("a command").key_positions(args).collect::<Vec<_>>();
        assert_eq!(keys(b"mset", 5), [1, 3]);
        assert_eq!((keys(b"del", 3), keys(b"copy", 4), keys(b"ping", 2)), (vec![1, 2], vec![1, 2], vec![]));
        let get = find(b"get").expect("a command");
        assert!(get.takes(2) && !get.takes(3) && !get.is_write() && find(b"del").is_some_and(|del| del.takes(9)));
    }
}
