"""Sends the same commands to a real redis-server and to a cluster, and compares the answers."""

import shutil
import socket
import subprocess
import time

# `|` separates commands. Of an error only the first word is compared, because the sentences differ.
COMMANDS = r"""
PING | PING hi | ECHO hi | SELECT 0 | SELECT 99 | SELECT x
SET a 1 | GET a | GET nope | SET a 2 NX | SET a 2 XX | SET a 3 GET | SET new 1 NX GET | SET a 4 NX GET
SET a 1 EX 100 | TTL a | SET a 2 KEEPTTL | TTL a | SET a 3 | TTL a | SET a 1 EX 0 | SET a 1 EX x | SET a 1 EX | SET a 1 NX XX
SET a 1 PX 5000 EX 5 | SET a 1 EXAT 4102444800 | EXPIRETIME a | SET gone 1 PXAT 5 | GET gone | SET a 1 FOO
SETNX a 5 | SETNX b 5 | SETEX c 100 v | TTL c | SETEX c 0 v | PSETEX c 100000 v | TTL c | PSETEX c -1 v
GETSET c w | TTL c | GETSET nope2 1 | GETDEL c | GETDEL c | SET c v EX 50 | GETEX c | TTL c | GETEX c PERSIST | TTL c
GETEX c EX 70 | TTL c | GETEX c EXAT 1 | GET c | GETEX c EX 1 PERSIST | GETEX nope
MSET a 1 b 2 | MGET a b nope a | MSET a | MSET a 1 b | MSETNX z 1 | MSETNX z 1 | MGET
DEL a b nope | DEL a | UNLINK z | EXISTS a | SET a 1 | EXISTS a a nope | TOUCH a nope | TYPE a | TYPE nope
EXPIRE a 100 | TTL a | EXPIRE a 50 GT | EXPIRE a 50 LT | TTL a | EXPIRE a 70 NX | EXPIRE a 70 XX | EXPIRE a 60 XX LT | TTL a
EXPIRE a 1 NX XX | EXPIRE a 1 GT LT | EXPIRE a 1 FOO | EXPIRE nope 5 | PERSIST a | PERSIST a | TTL a | PTTL a | PTTL nope
EXPIRE a 9 GT | EXPIRE a 9 LT | PEXPIRE a 90000 | TTL a | EXPIREAT a 4102444800 | EXPIRETIME a | PEXPIREAT a 4102444800000
EXPIRE a 9223372036854775807 | EXPIRE a -1 | EXISTS a | EXPIRETIME nope | PEXPIRETIME nope
SET s hello | STRLEN s | STRLEN nope | GETRANGE s 0 -1 | GETRANGE s 1 3 | GETRANGE s -3 -2 | GETRANGE s 3 1 | GETRANGE s 9 12
GETRANGE s -100 1 | GETRANGE nope 0 -1 | SUBSTR s 0 1 | SETRANGE s 1 EY | GET s | SETRANGE s 7 x | GET s | SETRANGE s -1 x
SETRANGE pad 3 x | GET pad | APPEND s tail | GET s | APPEND fresh x | GET fresh | GETRANGE s a b
INCR n | INCRBY n 10 | DECR n | DECRBY n 3 | GET n | INCRBY n x | INCR s | SET big 9223372036854775807 | INCR big | DECRBY big -1
DECRBY n -9223372036854775808 | SET zero 007 | INCR zero | SET neg -5 | INCR neg | TYPE neg
INCRBYFLOAT f 0.1 | INCRBYFLOAT f 0.2 | INCRBYFLOAT e 5.0e3 | INCRBYFLOAT f x | INCRBYFLOAT s 1 | SET f 3.0 | INCRBYFLOAT f 1
COPY s t | COPY s t | COPY n t REPLACE | GET t | COPY nope t | COPY s s | COPY s t DB 0 REPLACE | RENAME s s | RENAME nope nope
RENAMENX s s
SCAN 0 TYPE list COUNT 1000 | SCAN x | SCAN 0 COUNT 0 | SCAN 0 FOO | KEYS nothing* | KEYS f?
MULTI | SET m 1 | INCR m | GET m | EXEC | GET m | EXEC | DISCARD | MULTI | MULTI | DISCARD | MULTI | SET m | EXEC | MULTI | EXEC
MULTI | INCR s | SET m 5 | EXEC | WATCH m | MULTI | INCR m | EXEC | WATCH m | SET m 9 | MULTI | INCR m | EXEC | GET m | UNWATCH
MULTI | WATCH m | DISCARD | WATCH nope | MULTI | SET nope 1 | EXEC | DEL nope
EVAL return(1) 0 | EVAL return(KEYS[1]..ARGV[1]) 1 a b | EVAL return 0 | EVAL return(1) 2 a | EVAL return(1) x | EVAL return(1) -1
EVAL return(redis.call('set',KEYS[1],ARGV[1])) 1 l me | EVAL return(redis.call('get',KEYS[1])) 1 l | EVAL return( 0
EVAL return{1,2.9,'x',true,false,3} 0 | EVAL return(redis.call('incr',KEYS[1])) 1 l | EVAL return(redis.pcall('incr',KEYS[1])) 1 l
EVAL return(redis.call('mget',KEYS[1],KEYS[2])) 2 {l} l | EVAL return(redis.status_reply('FINE')) 0 | EVAL return(redis.call('foo')) 0
EVAL_RO return(redis.call('del',KEYS[1])) 1 l | EVAL_RO return(redis.call('exists',KEYS[1])) 1 l | EVALSHA abc 0 | SCRIPT FOO
SCRIPT LOAD return(5) | EVALSHA 4177b9f03a279722f8242b11a78885211e494dcd 0 | SCRIPT EXISTS abc | SCRIPT FLUSH | SCRIPT KILL | DEL l
CLIENT SETNAME me | CLIENT GETNAME | CLIENT SETNAME | CLIENT FOO | CLIENT NO-EVICT on | CONFIG GET save | CONFIG GET nothing
COMMAND GETKEYS MSET a 1 b 2 | COMMAND GETKEYS GET | COMMAND INFO nothing | WAIT x 0 | FOO | GET | GET a b
HELLO 9 | HELLO 3 FOO | AUTH a b c d | OBJECT | FLUSHALL FOO | FLUSHALL | DBSIZE | RANDOMKEY | KEYS * | RESET | CLIENT GETNAME
"""


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=10)
        self.file = self.socket.makefile("rb")

    def ask(self, words):
        parts = [b"$%d\r\n%s\r\n" % (len(word), word) for word in (word.encode() for word in words)]
        self.socket.sendall(b"*%d\r\n%s" % (len(parts), b"".join(parts)))
        return self.answer()

    def answer(self):
        line = self.file.readline()[:-2].decode()
        kind, rest = line[:1], line[1:]
        if kind == "-":
            return f"-{rest.split(' ')[0]}"
        if kind in "$*" and int(rest) < 0:
            return None
        if kind == "$":
            return self.file.read(int(rest) + 2)[:-2]
        if kind == "*":
            return [self.answer() for _ in range(int(rest))]
        return line


def compare(port, work):
    # Debian's package redis-tools has the server under another name.
    program = shutil.which("redis-server") or shutil.which("redis-check-rdb")
    if not program:
        raise SystemExit("redis-server isn't installed (Debian package redis-tools)")
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        real_port = free.getsockname()[1]
    settings = ["--port", str(real_port), "--bind", "127.0.0.1", "--save", "", "--dir", work]
    server = subprocess.Popen(["redis-server", *settings], executable=program, stdout=subprocess.DEVNULL)
    try:
        for _ in range(500):
            try:
                real = Connection(real_port)
                break
            except OSError:
                time.sleep(0.01)
        ours = Connection(port)
        commands = [command.split() for line in COMMANDS.strip().splitlines() for command in line.split(" | ")]
        differences = []
        for words in commands:
            answers = [side.ask(words) for side in (real, ours)]
            if answers[0] != answers[1]:
                differences.append(f"{' '.join(words)}: redis {answers[0]}, jumpgate {answers[1]}")
        assert not differences, "\n".join(differences)
        print(f"{len(commands)} commands are answered as by redis-server")
    finally:
        server.kill()
        server.wait()
