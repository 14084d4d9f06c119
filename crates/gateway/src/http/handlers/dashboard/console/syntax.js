// The syntax of the commands that the console can run. The browser test compares the names with those of a node.

// Each entry has the names of commands, and then the arguments that they share. An indented line continues its entry.
const SYNTAX_TABLE = `
DECR DUMP DIGEST EXPIRETIME GET GETDEL HGETALL HKEYS HLEN HVALS INCR LLEN PERSIST PEXPIRETIME: key
PTTL SCARD SMEMBERS STRLEN TTL TYPE XLEN ZCARD: key
DEL EXISTS MGET PFCOUNT SDIFF SINTER SUNION TOUCH UNLINK: key [key ...]
APPEND DELIFEQ GETSET SETNX: key value
DECRBY: key decrement
INCRBY INCRBYFLOAT: key increment
INCREX: key [BYINT increment | BYFLOAT increment] [option ...]
DELEX: key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
GETEX: key [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | PERSIST]
GETRANGE SUBSTR: key start end
LCS: key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]
MSET MSETNX: key value [key value ...]
MSETEX: numkeys key value [key value ...] [NX | XX] [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL]
SET: key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] [EX seconds | PX ms | EXAT
  unix-seconds | PXAT unix-ms | KEEPTTL]
SETEX: key seconds value
PSETEX: key ms value
SETRANGE: key offset value
BITCOUNT: key [start end [BYTE | BIT]]
BITFIELD: key [GET type offset | SET type offset value | INCRBY type offset increment | OVERFLOW (WRAP | SAT | FAIL)]
  ...
BITFIELD_RO: key [GET type offset ...]
BITOP: (AND | OR | XOR | NOT) destination key [key ...]
BITPOS: key bit [start [end [BYTE | BIT]]]
GETBIT: key offset
SETBIT: key offset bit
PFADD: key [element ...]
PFMERGE: destination [source ...]
HDEL HMGET: key field [field ...]
HEXISTS HGET HSTRLEN: key field
HINCRBY HINCRBYFLOAT: key field increment
HMSET HSET: key field value [field value ...]
HSETNX: key field value
HRANDFIELD: key [count [WITHVALUES]]
HSCAN: key cursor [MATCH pattern] [COUNT count] [NOVALUES]
HEXPIRE: key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
HPEXPIRE: key ms [NX | XX | GT | LT] FIELDS numfields field [field ...]
HEXPIREAT: key unix-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
HPEXPIREAT: key unix-ms [NX | XX | GT | LT] FIELDS numfields field [field ...]
HEXPIRETIME HGETDEL HPERSIST HPEXPIRETIME HPTTL HTTL: key FIELDS numfields field [field ...]
HGETEX: key [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | PERSIST] FIELDS numfields field [field ...]
HSETEX: key [FNX | FXX] [EX seconds | PX ms | EXAT unix-seconds | PXAT unix-ms | KEEPTTL] FIELDS numfields field value
  [field value ...]
LINDEX: key index
LINSERT: key (BEFORE | AFTER) pivot element
LMOVE: source destination (LEFT | RIGHT) (LEFT | RIGHT)
BLMOVE: source destination (LEFT | RIGHT) (LEFT | RIGHT) timeout
LMPOP: numkeys key [key ...] (LEFT | RIGHT) [COUNT count]
LPOP RPOP SPOP SRANDMEMBER ZPOPMAX ZPOPMIN: key [count]
LPOS: key element [RANK rank] [COUNT count] [MAXLEN length]
LPUSH LPUSHX RPUSH RPUSHX: key element [element ...]
LRANGE LTRIM ZREMRANGEBYRANK: key start stop
LREM: key count element
LSET: key index element
RPOPLPUSH: source destination
BRPOPLPUSH: source destination timeout
GEOHASH GEOPOS SADD SMISMEMBER SREM ZMSCORE ZREM: key member [member ...]
SDIFFSTORE SINTERSTORE SUNIONSTORE: destination key [key ...]
SINTERCARD ZINTERCARD: numkeys key [key ...] [LIMIT limit]
SISMEMBER ZSCORE: key member
SMOVE: source destination member
SSCAN ZSCAN: key cursor [MATCH pattern] [COUNT count]
ZADD: key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]
ZCOUNT ZLEXCOUNT ZREMRANGEBYLEX ZREMRANGEBYSCORE: key min max
ZDIFF: numkeys key [key ...] [WITHSCORES]
ZDIFFSTORE: destination numkeys key [key ...]
ZINCRBY: key increment member
ZINTER ZUNION: numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX] [WITHSCORES]
ZINTERSTORE ZUNIONSTORE: destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX]
ZMPOP: numkeys key [key ...] (MIN | MAX) [COUNT count]
ZRANDMEMBER: key [count [WITHSCORES]]
ZRANGE: key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]
ZRANGEBYLEX: key min max [LIMIT offset count]
ZRANGEBYSCORE: key min max [WITHSCORES] [LIMIT offset count]
ZRANGESTORE: destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]
ZRANK ZREVRANK: key member [WITHSCORE]
ZREVRANGE: key start stop [WITHSCORES]
ZREVRANGEBYLEX: key max min [LIMIT offset count]
ZREVRANGEBYSCORE: key max min [WITHSCORES] [LIMIT offset count]
GEOADD: key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]
GEODIST: key member1 member2 [M | KM | FT | MI]
GEORADIUS GEORADIUS_RO: key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC |
  DESC]
GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO: key member radius unit [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]]
  [ASC | DESC]
GEOSEARCH: key (FROMMEMBER member | FROMLONLAT longitude latitude) (BYRADIUS radius unit | BYBOX width height unit) [ASC
  | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]
GEOSEARCHSTORE: destination source (FROMMEMBER member | FROMLONLAT longitude latitude) (BYRADIUS radius unit | BYBOX
  width height unit) [ASC | DESC] [COUNT count [ANY]] [STOREDIST]
XACK: key group id [id ...]
XACKDEL: key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
XADD: key [NOMKSTREAM] [(MAXLEN | MINID) [= | ~] threshold [LIMIT count]] (* | id) field value [field value ...]
XAUTOCLAIM: key group consumer min-idle-ms start [COUNT count] [JUSTID]
XCLAIM: key group consumer min-idle-ms id [id ...] [IDLE ms] [TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID]
XDEL: key id [id ...]
XDELEX: key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
XGROUP: CREATE key group (id | $) [MKSTREAM] | SETID key group (id | $) | DESTROY key group | (CREATECONSUMER |
  DELCONSUMER) key group consumer
XINFO: STREAM key [FULL] | GROUPS key | CONSUMERS key group
XPENDING: key group [[IDLE min-idle-ms] start end count [consumer]]
XRANGE: key start end [COUNT count]
XREVRANGE: key end start [COUNT count]
XREAD: [COUNT count] [BLOCK ms] STREAMS key [key ...] id [id ...]
XREADGROUP: GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key [key ...] id [id ...]
XSETID: key last-id [ENTRIESADDED count] [MAXDELETEDID id]
XTRIM: key (MAXLEN | MINID) [= | ~] threshold [LIMIT count]
COPY: source destination [REPLACE]
EXPIRE: key seconds [NX | XX | GT | LT]
PEXPIRE: key ms [NX | XX | GT | LT]
EXPIREAT: key unix-seconds [NX | XX | GT | LT]
PEXPIREAT: key unix-ms [NX | XX | GT | LT]
FLUSHALL FLUSHDB: [ASYNC | SYNC]
KEYS: pattern
MEMORY: USAGE key
OBJECT: (ENCODING | FREQ | IDLETIME | REFCOUNT) key
RENAME RENAMENX: key newkey
RESTORE: key ttl-ms payload [REPLACE] [ABSTTL]
SCAN: cursor [MATCH pattern] [COUNT count] [TYPE type]
SORT: key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination]
SORT_RO: key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]
EVAL EVAL_RO: script numkeys [key ...] [argument ...]
EVALSHA EVALSHA_RO: sha1 numkeys [key ...] [argument ...]
FCALL FCALL_RO: function numkeys [key ...] [argument ...]
FUNCTION: LOAD [REPLACE] code | LIST [LIBRARYNAME pattern] [WITHCODE] | DELETE library | FLUSH
SCRIPT: LOAD script | EXISTS sha1 [sha1 ...] | FLUSH
PUBLISH SPUBLISH: channel message
PUBSUB: CHANNELS [pattern] | NUMSUB [channel ...] | NUMPAT
ECHO: message
PING: [message]
INFO: [section ...]
SELECT: (database | main)
HELP: [name]
CLEAR DBSIZE DISCARD EXEC MULTI RANDOMKEY TIME:`;

// The whole syntax of each command, by its name, in the order of the names.
const SYNTAX = new Map(
  SYNTAX_TABLE.trim()
    .replaceAll('\n  ', ' ')
    .split('\n')
    .flatMap((entry) => {
      const [names, parameters] = entry.split(':');
      return names.split(' ').map((name) => [name, name + parameters]);
    })
    .sort(([one], [other]) => (one < other ? -1 : 1)),
);
