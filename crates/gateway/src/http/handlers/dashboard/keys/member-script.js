// Changes one member of a collection with a Lua script, which first checks that the member is still as the user saw it.
// So an edit never overwrites another client's change, and changes of other members don't get in its way.
//
// The route takes only text. So all arguments have %NN for other bytes, which the script decodes.

const MEMBER_SCRIPT = `
local function decode(text)
  return (text:gsub('%%(%x%x)', function(digits) return string.char(tonumber(digits, 16)) end))
end
local given = {}
for at = 1, #ARGV, 2 do given[ARGV[at]] = decode(ARGV[at + 1]) end
local key, kind, action = KEYS[1] or given.key, given.kind, given.action
local place, old, new = given.place, given.old, given.new
local function call(command, ...) return redis.call(command, key, ...) end
local DONE, CHANGED, EXISTS = 0, 1, 2

local present = call('TYPE').ok
if action == 'create' and present ~= 'none' then return EXISTS end
if action ~= 'create' and present ~= kind then return CHANGED end

if old then
  local isSame
  if kind == 'hash' then isSame = call('HGET', place) == old
  elseif kind == 'list' and given.hasTwin then
    -- Only its index tells it from an equal item.
    isSame = call('LINDEX', place) == old and call('LLEN') == tonumber(given.length)
  elseif kind == 'list' then
    -- In a queue that moves, the item has another index by now.
    local found = call('LINDEX', place) == old and {place} or call('LPOS', old, 'COUNT', 2)
    isSame, place = #found == 1, found[1]
  elseif kind == 'set' then isSame = call('SISMEMBER', old) == 1
  else
    local score = call('ZSCORE', old)
    isSame = score and (score == place or tonumber(score) == tonumber(place))
  end
  if not isSame then return CHANGED end
end

-- A browser repeats a request by itself if a reused connection breaks. A list would take the item twice.
if kind == 'list' and given.length and not old and call('LLEN') ~= tonumber(given.length) then
  if call('LINDEX', place == 'start' and 0 or -1) == new then return CHANGED end
end

-- The new member comes before the old one goes. Otherwise the key could vanish in between, and lose its expiry.
if kind == 'hash' then
  if not new then call('HDEL', place)
  elseif old then call('HSETEX', 'KEEPTTL', 'FIELDS', 1, place, new)
  elseif call('HSETNX', place, new) == 0 then return EXISTS end
elseif kind == 'list' then
  if not new then
    call('LSET', place, given.marker)
    call('LREM', tonumber(place) * 2 < call('LLEN') and 1 or -1, given.marker)
  elseif old then call('LSET', place, new)
  else call(place == 'start' and 'LPUSH' or 'RPUSH', new) end
elseif kind == 'set' then
  if new and new ~= old and call('SADD', new) == 0 then return EXISTS end
  if old and new ~= old then call('SREM', old) end
else
  if new and new ~= old and call('ZSCORE', new) then return EXISTS end
  if new then call('ZADD', given.score, new) end
  if old and new ~= old then call('ZREM', old) end
end
if given.ttl then call('PEXPIRE', given.ttl) end
return DONE`;

const MEMBER_NOUNS = { hash: 'field', list: 'item', set: 'member', zset: 'member' };

// Runs the script, and fails with a Trouble unless it has made the change. The members of `change`:
//
//   kind    the type of the collection
//   action  `create` for the first member of a new key; otherwise `change`
//   old     the member that was shown; missing to add one
//   new     the member that takes its place; missing to remove one
//   place   a hash's field, a list's index or its `start` or `end`, or the score that was shown
//   length  the number of members that was shown
//   hasTwin given if the list was shown with an equal item
//   score   the new score
//   ttl     the milliseconds after which a new key expires
async function changeMember(root, key, change) {
  if (change.kind === 'zset' && change.new && !/^[+-]?(inf|(\d+\.?\d*|\.\d+)(e[+-]?\d+)?)$/i.test(change.score)) {
    throw new Trouble('A score is a number, inf or -inf.');
  }
  // Only in a database may a script use a key that it hasn't declared.
  const isText = typeof key === 'string';
  if (!isText && dbOf(root) === null) throw new Trouble('This binary key can be changed only by a Redis client.');
  const given = Object.entries({ ...change, marker: onceId(), key: isText ? null : key }).filter(
    ([, value]) => value != null,
  );
  const pairs = given.flatMap(([name, value]) => [name, encodedName(value)]);
  const outcome = await runCommand(root, ['EVAL', MEMBER_SCRIPT, ...(isText ? ['1', key] : ['0']), ...pairs]);
  const subject = change.action === 'create' ? 'key' : MEMBER_NOUNS[change.kind];
  if (outcome === 1n) throw new Trouble('Not done: it has changed since it was read. Reload it, then try again.');
  if (outcome === 2n) throw new Trouble(`Not done: this ${subject} exists already.`);
}
