// Redis commands over HTTP, for the console and the editors of collections.

const REDIS_OFF =
  'this node takes no Redis commands over HTTP. ' +
  'Set http = "on" in the table [redis] of cluster.toml, or JUMPGATE_REDIS_HTTP=on, and restart it.';

let isRedisOff = false;

// The route for commands in a key space.
function redisRoute(root) {
  return dbOf(root) === null ? '/v1/redis' : `${root}/redis`;
}

// Asks whether the route is off. Without a clear answer the last one stands.
async function learnWhetherRedisIsOff() {
  const answer = await ask(redisRoute(reachedRoots()[0]), redisRequest(['PING'])).catch(() => null);
  if (answer?.status === 200) isRedisOff = false;
  else if (answer !== null && saysRedisIsOff(answer)) isRedisOff = true;
}

function saysRedisIsOff(answer) {
  return problemOf(answer)?.type === 'urn:jumpgate:problem:redis-http-off';
}

function redisRequest(body) {
  const headers = { 'content-type': 'application/json', 'upstash-encoding': 'base64' };
  return { method: 'POST', headers, body: JSON.stringify(body) };
}

// Posts commands to a route, and returns the answer's JSON. Integers are BigInts, so that none is rounded.
async function postCommands(route, body, stop) {
  const answer = await write(route, { ...redisRequest(body), stop });
  if (saysRedisIsOff(answer)) throw new Trouble(`Not done: ${REDIS_OFF}`);
  if (answer.status !== 200) throw new Trouble(problemOf(answer)?.error ?? reason(answer));
  const exact = (_, value, context) => (Number.isInteger(value) ? BigInt(context?.source ?? value) : value);
  return JSON.parse(new TextDecoder().decode(answer.body), exact);
}

// Runs one command, whose words are strings. Strings in its reply are base64, but for a plain OK.
async function runCommand(root, words) {
  return (await postCommands(redisRoute(root), words)).result;
}

// Asks whether to flush a key space, with the number of its keys.
async function confirmedFlush(root) {
  const number = Number(await runCommand(root, ['DBSIZE']));
  const files = dbOf(root) === null ? ' Files stay.' : '';
  const words = `This deletes all its keys, ${count(number)} at this moment.${files} It can't be undone.`;
  return confirmed(`Flush ${spaceInWords(root)}?`, words, `Delete ${counted(number, 'key')}`);
}
