"""Seeded random Lua scripts. None shows an address, a random number or the time."""

from tests.redis.replies.differences import is_left_out_of_scripts
from tests.redis.replies.families import LOOSE_REPLIES
from tests.redis.replies.loose_replies import LUA_FUNCTIONS

NUMBERS = ["0", "1", "-1", "2", "3", "7", "255", "256", "-129", "65536", "2^31", "2^32+5", "-2^31", "2^53", "0.5", "-3.75", "1e15"]
STRINGS = ["''", "'a'", "'hello world'", "'12'", "' 0x1F '", "'1e2'", "'a,b,,c'", r"'\0\1\255'", r"'a\r\nb'", r"""'"/\\'""", "'ARGV'"]
PATTERNS = ["'%a+'", "'(%w+) (%w+)'", "'[^,]*'", "'.-l'", "'^h'", "'d$'", "'()l()'", "'%d'", "''", "'%bhd'", "'%f[%w]%w'", "'('", "'%'"]
JSON = ["[]", "{}", "[1,2.5,null,true]", '{"a":{"b":[1,"x"]}}', r'"\\u00e9\\ud83d\\ude00\\n"', "1e3", "-0", "[1,", "{a:1}", "nul", ""]
FORMATS = ["'%d'", "'%5.2f'", "'%s'", "'%q'", "'%x'", "'%-6s|'", "'%g'", "'%05d'", "'%e'", "'%%'", "'%y'"]
LAYOUTS = ["'>I2'", "'<i4'", "'b'", "'B'", "'>d'", "'<f'", "'s'", "'c2'", "'>l'", "'!4bxh'", "'?'"]
# N is a number, S a string, V any value, T a table, L a list, and the others are from the lists above.
TEMPLATES = {
    "N": [
        "(@N + @N)", "(@N * @N)", "(@N - @N)", "(@N % 7)", "(@N / 4)", "#@S", "#@L", "math.floor(@N)", "math.max(@N, @N)",
        "math.abs(@N)", "math.fmod(@N, 3)", "bit.band(@N, @N)", "bit.bxor(@N, @N)", "bit.lshift(@N, @N)", "bit.arshift(@N, @N)",
        "bit.bnot(@N)", "bit.bswap(@N)", "bit.rol(@N, @N)", "#KEYS", "#ARGV", "select('#', unpack(@L))", "struct.size(@Y)",
    ],
    "S": [
        "(@S .. @S)", "(@S .. @N)", "tostring(@N)", "type(@V)", "string.upper(@S)", "string.sub(@S, @I, @I)", "string.rep(@S, @I)",
        "string.reverse(@S)", "(string.gsub(@S, @P, '<%0>'))", "(string.gsub(@S, @P, string.upper, @I))", "string.format(@F, @N)",
        "string.format('%s %q', @S, @S)", "redis.sha1hex(@S)", "cjson.encode(@V)", "cmsgpack.pack(@V)", "struct.pack(@Y, @I)",
        "bit.tohex(@N)", "table.concat({@S, @N}, @S)", "ARGV[1]", "ARGV[2]",
    ],
    "L": [
        "{}", "{@V}", "{@V, @V, @V}", "{string.find(@S, @P)}", "{string.match(@S, @P, @I)}", "{string.byte(@S, 1, 3)}", "ARGV",
        "{struct.unpack(@Y, @S)}", "{pcall(function() return @V end)}", "{pcall(error, @S)}", "{cmsgpack.unpack(cmsgpack.pack(@V, @V))}",
        "sorted({@N, @N, @N})",
    ],
    "T": [
        "@L", "@L", "{1, nil, 3}", "{a = @V}", "{ok = @S}", "{err = 'MINE ' .. @S}", "{ok = @N}", "{map = {a = @V}}", "{set = {a = true}}",
        "{double = @N}", "{big_number = '123456789012345678901234567890'}", "{verbatim_string = {format = 'txt', string = @S}}",
        "redis.status_reply(@S)", "redis.error_reply('MINE ' .. @S)", "{[1] = @V, [3] = @V}",
    ],
    "V": [
        "@N", "@N", "@S", "@S", "@T", "@T", "true", "false", "nil", "cjson.null", "tonumber(@S)", "(@N < @N)", "(@S == @S)",
        "cjson.decode(@J)", "cjson.decode(cjson.encode(@V))", "(cmsgpack.unpack(cmsgpack.pack(@V)))",
    ],
}
LEAVES = {
    "N": NUMBERS, "S": STRINGS, "L": ["{}", "{1, 'b'}"], "T": ["{}"], "V": NUMBERS + STRINGS, "P": PATTERNS, "F": FORMATS,
    "Y": LAYOUTS, "J": [f"'{text}'" for text in JSON], "I": ["0", "1", "2", "3", "-1", "-2", "20"],
}
FAILURES = [
    "error('boom')", "error('boom', 0)", "error({err = 'MINE boom'})", "error(redis.error_reply('LIMIT reached'))", "assert(false, 'no')",
    "local x = nil + 1", "local x = ({}).a.b", "redis.call('nosuch')", "redis.call('get')", "redis.call()", "redis.call('multi')",
    "redis.call('get', {})", "redis.call('eval', 'return 1', 0)", "redis.setresp(4)", "cjson.decode('{')", "redis.sha1hex()",
]
GLOBALS = ["local x = unknown", "unknown = 1", "redis.call = nil", "string.x = 1", "local x = io.read()", "local x = loadfile('x')"]
SHEBANGS = ["#!lua\n", "#!lua flags=no-writes\n", "#!lua flags=allow-oom,allow-stale\n", "#!lua flags=x\n", "#!js\n"]
FUNCTIONS = {
    "sorted": "local function sorted(r) if type(r) == 'table' and not r.err then table.sort(r[2] and r[1] == '0' and r[2] or r) end return r end",
    "sign": "local function sign(r) return type(r) == 'number' and math.min(r, 1) or r end",
    "seen": "local function seen(r) return {type(r), type(r) == 'table' and (r.ok or r.err and 'err') or '', r} end",
    **LUA_FUNCTIONS,
}
# A call in Lua has at most 250 arguments.
LISTED_WORDS_MAX = 40
TIMED = (b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME")


class Scripts:
    """Makes calls of scripts from `commands`."""

    def __init__(self, commands):
        self.commands, self.is_standalone = commands, commands.is_standalone
        self.pick, self.chance = commands.pick, commands.chance

    def expression(self, kind, depth=3):
        if kind not in TEMPLATES or depth == 0 or kind in "NS" and self.chance(0.4):
            leaf = self.pick(LEAVES[kind])
            return f"({leaf})" if leaf in NUMBERS else leaf
        first, *rest = self.pick(TEMPLATES[kind]).split("@")
        return first + "".join(self.expression(part[0], depth - 1) + part[1:] for part in rest)

    def argument(self, word, keys, arguments):
        """A word as a declared key, an argument, a number or a literal."""
        if word in keys:
            return f"KEYS[{keys.index(word) + 1}]"
        if word.isdigit() and len(word) < 15 and word == b"%d" % int(word) and self.chance(0.5):
            return word.decode()
        if len(word) > 40 or self.chance(0.2):
            arguments.append(word)
            return f"ARGV[{len(arguments)}]"
        return "'" + "".join(chr(b) if 32 <= b < 127 and b not in b"'\\" else f"\\{b:03}" for b in word) + "'"

    def call(self, words, keys, arguments, may_fail):
        if len(words) > LISTED_WORDS_MAX:
            listed = f"unpack(ARGV, {len(arguments) + 1}, {len(arguments) + len(words)})"
            arguments += words
        else:
            listed = ", ".join(self.argument(word, keys, arguments) for word in words)
        call = f"redis.{'call' if may_fail and self.chance(0.6) else 'pcall'}({listed})"
        call = f"sign({call})" if words[0] in TIMED else f"sorted({call})" if words[0] in (b"KEYS", b"SCAN") else call
        call = LOOSE_REPLIES[words[0]].lua % call if words[0] in LOOSE_REPLIES else call
        return f"r[#r + 1] = {self.pick(['seen(%s)', '%s', '%s']) % call}"

    def failure(self):
        return self.pick(FAILURES + (GLOBALS if self.is_standalone else []))

    def words(self, lines, keys, arguments, name="EVAL", shebang=""):
        text = self.pick([" ", "\n"]).join(lines)
        for called, function in FUNCTIONS.items():
            text = f"{function} {text}" if f"{called}(" in text else text
        return [name.encode(), (shebang + text).encode(), b"%d" % len(keys), *keys, *arguments]

    def on_keys(self, may_fail):
        """Calls commands, on declared keys and others. Unless it `may_fail`, it ends by returning their replies."""
        keys, arguments = self.commands.some(self.commands.key, 0, 3), []
        shebang, name = self.pick(SHEBANGS) if self.chance(0.1) else "", "EVAL_RO" if self.chance(0.1) else "EVAL"
        lines = ["local r = {}"]
        for _ in range(self.pick([1, 1, 2, 3, 5])):
            if self.chance(0.15):
                lines.append(f"redis.setresp({self.pick([2, 3])})")
            commands = self.commands.next(all_keys=self.is_standalone)
            if len(commands) > 1 and (name == "EVAL_RO" or "no-writes" in shebang):
                # The later ones rely on what the first have written.
                commands = commands[:1]
            lines += [self.call(words, keys, arguments, may_fail) for words in commands if not is_left_out_of_scripts(words)]
        if may_fail and self.chance(0.2):
            lines.append(self.failure())
        lines.append(self.pick(["return r", "return r", "return r[#r]"]))
        return self.words(lines, keys, arguments, name, shebang)

    def computing(self):
        """Uses no key."""
        lines = ["redis.setresp(3)"] if self.chance(0.2) else []
        lines.append(f"return {self.expression(self.pick('VVTLS'))}" + (" end" if self.chance(0.02) else ""))
        words = self.words(lines, [], [self.pick([b"5", b"text", b"", b"\xff\0"]) for _ in range(2)])
        if self.chance(0.03):
            words[2] = self.pick([b"-1", b"3", b"x", b""])
        return words

    def writing_and_failing(self):
        """Also returns the same script without its write."""
        key, failure = self.commands.key(), self.failure()
        write = self.pick(["'set', KEYS[1], 'lost'", "'del', KEYS[1]", "'append', KEYS[1], 'lost'", "'expire', KEYS[1], 0"])
        return [self.words([f"{first} {failure}"], [key], []) for first in (f"redis.pcall({write})", "")]
