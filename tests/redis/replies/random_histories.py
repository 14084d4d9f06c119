"""Seeded histories of two clients: commands, pipelines, transactions and scripts.

A history is a list of episodes, and an episode a list of pipelines. No transaction or watch outlasts its episode, so any of them
can be left out.
"""

import hashlib
import random
from typing import NamedTuple

from tests.harness.resp import to_bytes
from tests.redis.replies import differences
from tests.redis.replies.families import GROUPS
from tests.redis.replies.random_commands import Commands
from tests.redis.replies.random_scripts import Scripts
from tests.redis.replies.values import FLOATS

MODES = ["standalone", "tagged", "standalone", "untagged"]
EPISODES = 60
# Their commands are longer.
EPISODES_WITH_FAMILIES = 30


class Call(NamedTuple):
    """A command, and what the real server gets if that differs."""

    words: list
    stand_in: list = None


class Pipeline(NamedTuple):
    """Calls that one client sends at once, and the seconds that pass after their replies."""

    client: int
    calls: list
    pause: float = 0


class Setup(NamedTuple):
    """The keys' kind, and each client's node and protocol."""

    mode: str
    nodes: list
    protocols: list


def calls(*commands):
    return [Call([to_bytes(word) for word in words]) for words in commands]


def choose_keys(rng, mode, least):
    names = [
        b"a",
        b"b",
        b"c",
        b"user:1",
        b"",
        b"\xac\xed\0\5k",
        b"\xff",
        b"\xfe\0",
        b"\0",
        b"*",
        b"]",
        b"a b\r\n",
        "é".encode(),
    ]
    if mode == "standalone":
        # Around the lengths at which a key is stored in another way.
        names += [b"L" * (length - 1) + last for length in (29, 1025, 2047, 65536) for last in (b"x", b"y")] + [b"{t}a"]
    keys = rng.sample(names, rng.randint(least, max(least, 7)))
    return [b"{t}" + key for key in keys] if mode == "tagged" else keys


class Histories:
    def __init__(self, seed, real_version):
        self.random = rng = random.Random(seed)
        turn, mode = seed // len(MODES), MODES[seed % len(MODES)]
        families = GROUPS[turn // 2 % len(GROUPS)] if turn % 2 else []
        self.setup = Setup(mode, [rng.randint(1, 3) for _ in range(2)], [rng.randint(2, 3) for _ in range(2)])
        self.is_standalone, self.is_atomic = mode == "standalone", mode != "untagged"
        self.commands = Commands(rng, choose_keys(rng, mode, max(2, len(families))), mode, families, real_version)
        self.pick, self.chance = rng.choice, self.commands.chance

    def history(self):
        makers = (
            [self.command] * 3 + [self.pipeline] * 3 + [self.transaction] * 2 + [self.watch] * 3 + [self.script] * 3
        )
        makers += [self.loaded_script, self.rare, self.pipeline if self.commands.families else self.computing]
        episodes = EPISODES_WITH_FAMILIES if self.commands.families else EPISODES
        return [self.pick(makers)(self.pick([0, 1])) for _ in range(episodes)]

    def together(self):
        """Makes commands whose keys can change together."""
        return self.commands if self.is_atomic else self.commands.only([self.commands.key()], self.commands.families)

    def mixed(self, commands, most, all_keys):
        """Commands, and scripts if their keys allow that."""
        made, scripts = [], Scripts(commands)
        for _ in range(self.random.randint(0, most)):
            if commands.is_atomic and self.chance(0.15):
                made.append(
                    self.pick(
                        [
                            lambda: Call(scripts.on_keys(may_fail=False)),
                            lambda: Call(scripts.computing()),
                            lambda: Call(*scripts.writing_and_failing()),
                        ]
                    )()
                )
            elif self.chance(0.04):
                words = calls(commands.comparing())[0].words
                made.append(Call(words, differences.as_script(words)))
            else:
                made += calls(*commands.next(all_keys))
        return made

    def command(self, client):
        return [Pipeline(client, [call]) for call in self.mixed(self.commands, 4, True)]

    def pipeline(self, client):
        return [Pipeline(client, self.mixed(self.commands, 30, True))]

    def multi(self, client, commands):
        queued = self.mixed(commands, 5, self.is_standalone)
        if self.chance(0.15):
            odd = self.pick([["MULTI"], ["WATCH", commands.key()], ["UNWATCH"], ["PING", 1, 2]])
            queued.insert(self.pick([0, len(queued)]), *calls(odd))
        whole = calls(["MULTI"]) + queued + calls(["DISCARD" if self.chance(0.1) else "EXEC"])
        if any(call.words[0] == b"SELECT" for call in queued):
            whole += calls(*differences.after_refused_select(self.is_standalone))
        return [Pipeline(client, whole)] if self.chance(0.7) else [Pipeline(client, [call]) for call in whole]

    def transaction(self, client):
        # Only commands of release 0.2.0 may have several tags in one transaction.
        if self.commands.families and not self.is_atomic:
            return self.multi(client, self.together() if self.chance(0.8) else self.commands.only(self.commands.keys, []))
        return self.multi(client, self.commands)

    def watch(self, client):
        commands = self.together()
        keys = commands.some(commands.key, 1, 3)
        key, writer = keys[0], client if self.chance(0.2) else 1 - client
        before = self.pick([[], [], [["DEL", key]], [["SET", key, "a"]]])
        come_and_go = [["SET", key, "a"], ["DEL", key]]
        between = self.pick(
            [
                lambda: [],
                lambda: [Pipeline(writer, self.mixed(commands, 2, True))],
                lambda: [Pipeline(writer, self.mixed(commands, 4, True))],
                lambda: self.multi(1 - client, commands),
                lambda: [Pipeline(writer, calls(words)) for words in come_and_go],
                lambda: [Pipeline(writer, calls(*come_and_go))],
                lambda: [Pipeline(1 - client, calls(["MULTI"], *come_and_go, ["EXEC"]))],
                lambda: [
                    Pipeline(writer, calls(["SET", key, "a", "PX", 1]), 0.02),
                    Pipeline(writer, calls(["EXISTS", key])),
                ],
            ]
        )()
        if any(differences.is_left_out_after_watch(call.words) for pipeline in between for call in pipeline.calls):
            before, between = [["SET", each, "a"] for each in keys], [Pipeline(writer, calls(["FLUSHDB"]))]
        after = self.pick([[]] * 6 + [[["UNWATCH"]], [["WATCH", key]], [["EXEC"]], [["DISCARD"]]])
        first = Pipeline(client, calls(*before, ["WATCH", *keys]))
        return [first, *between, Pipeline(client, calls(*after)), *self.multi(client, commands)]

    def script(self, client):
        return [Pipeline(client, [Call(Scripts(self.together()).on_keys(True), differences.UNDONE)])]

    def computing(self, client):
        scripts = Scripts(self.commands)
        return [Pipeline(client, [Call(scripts.computing())]) for _ in range(10)]

    def loaded_script(self, client):
        name, text, *rest = Scripts(self.together()).on_keys(may_fail=False)
        digest, by_digest = hashlib.sha1(text).hexdigest(), name.replace(b"EVAL", b"EVALSHA")
        use = [
            ["SCRIPT", "EXISTS", digest, "0" * 40],
            [by_digest, self.pick([digest, digest.upper(), "0" * 40, "x"]), *rest],
        ]
        return [Pipeline(client, calls(["SCRIPT", "LOAD", text])), Pipeline(1 - client, calls(*use))]

    def rare(self, client):
        key, database = self.commands.key(), self.pick([0, 1, 1, 15]) if self.is_standalone else 0
        return self.pick(
            [
                [Pipeline(client, calls(["SELECT", database]))],
                [
                    Pipeline(each, calls(["SELECT", database], ["COPY", *self.commands.keys_to_copy(), "DB", database]))
                    for each in (0, 1)
                ],
                [Pipeline(client, calls(["HELLO", self.pick([2, 3])]))],
                [Pipeline(client, calls(["FLUSHALL", *self.commands.options("SYNC", "ASYNC")]))],
                [Pipeline(client, calls(["RANDOMKEY"]))],
                [
                    Pipeline(client, calls(["PSETEX", key, 1, self.pick(FLOATS)]), 0.02),
                    Pipeline(client, calls(["INCR", key])),
                ],
            ]
        )
