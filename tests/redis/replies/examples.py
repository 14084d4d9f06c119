"""Commands that the comparison sends before its random ones. `|` separates them."""

import codecs
import shlex

COMMANDS = r"""
PING | PING hi | ECHO hi | SELECT 99 | SELECT x | SELECT 0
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
GETRANGE s 0 -100 | GETRANGE s -200 -100 | GETRANGE s -100 -200 | GETRANGE s -5 -6 | CLIENT UNPAUSE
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
COMMAND GETKEYS MSET a 1 b 2 | MODULE LIST | COMMAND GETKEYS GET | COMMAND INFO nothing | WAIT x 0 | FOO | GET | GET a b
HELLO 9 | HELLO 3 FOO | AUTH a b c d | FLUSHALL FOO | FLUSHALL | DBSIZE | RANDOMKEY | KEYS * | RESET | CLIENT GETNAME
"""
# Scripts, and keys that are no text.
COMMANDS += r"""
COMMAND GETKEYS EVAL x 2 k1 k2 a | COMMAND GETKEYS EVAL_RO "return 1" 1 k | SCRIPT LOAD "return ("
EVAL "return redis.error_reply('no')" 0 | EVAL "return redis.error_reply('-MINE no')" 0
EVAL "#!lua flags=no-writes\nreturn 1" 0 | EVAL "error(redis.error_reply('LIMIT reached'))" 0 | EVAL "return {map = {a = 1}}" 0
EVAL "return redis.call('ping')" 0 | EVAL "return cjson.encode(cjson.decode(ARGV[1]))" 0 [1]
EVAL "return select(2, pcall(error, 'x'))" 0 | SET "\xac\xed\x00\x05k" v | SET "" v
SET a 1 EX x EX 9000 GET GET XX XX | TTL a | SET a 1 EX 0 KEEPTTL | GETEX a PERSIST PERSIST | INCRBYFLOAT a inf
"""
STANDALONE = r"""
EVAL "local owner = 'me' return onwer" 0 | SELECT 1 | SET a 1 | SELECT 15 | SET a 2 | FLUSHDB | SELECT 1 | GET a | RESET | GET a
PEXPIRE a 9223372036854775807 | EXPIRE a -9223372036854775808 | SETEX a 9223372036854775 1 | SET a 1 PXAT 9223372036854775807
MULTI | SET a 1 | MSET a 1 b | SELECT 16 | PING 1 2 | EVAL return(1) x | INCR a | EXEC
"""
STANDALONE += "MSET {0}x 1 {0}y 2 | KEYS {0}? | KEYS {0}[x] | KEYS ?{0}".format("L" * 65535)


def lines(mode):
    """The words of each command of each line."""
    text = COMMANDS + (STANDALONE if mode == "standalone" else "")
    return [[words(command) for command in line.split(" | ")] for line in text.splitlines() if line]


def words(command):
    parts = shlex.split(command) if '"' in command else command.split()
    return [codecs.decode(part, "unicode_escape").encode("latin-1") for part in parts]
