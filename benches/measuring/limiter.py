"""A rate limiter in Lua, which several suites use as their script."""

import hashlib

LIMITER_KEY = b"limiter"
LIMITER_SCRIPT = b"""
local count = tonumber(redis.call('GET', KEYS[1]) or '0')
if count >= tonumber(ARGV[1]) then return 0 end
count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return count
"""
# The limit is never reached, so each call writes.
LIMITER_CALL = [
    b"EVALSHA",
    hashlib.sha1(LIMITER_SCRIPT).hexdigest().encode(),
    b"1",
    LIMITER_KEY,
    b"1000000000",
    b"600000",
]
