// Requests to nodes, and what to tell the user when they fail.
//
// The page sends a write once. If it gets no clear answer, it says that the outcome is unknown.

const READ_TIMEOUT_MS = 8000;
// Longer than any request may wait at the node. Large values also take their time on slow lines.
const LONG_TIMEOUT_MS = 70000;
// A node takes 64 KiB for a request's line and headers.
const PATH_MAX = 60000;

const writes = {
  underWay: 0,
  isInDoubt: false, // the current view says that an outcome is unknown
};

// A failure with a message for the user.
class Trouble extends Error {}

// The failure of a write that may have happened.
class UnknownOutcome extends Trouble {
  constructor(cause) {
    super(`The outcome is unknown: ${cause}. Look whether it was done before you try again.`);
    writes.isInDoubt = true;
    tell('warn', `The outcome of a write from this page is unknown: ${cause}`);
  }
}

// Runs `act`, and shows its trouble in the note with this id. Returns the trouble, or null.
async function attempt(noteId, act) {
  try {
    await act();
    return null;
  } catch (error) {
    if (!(error instanceof Trouble)) throw error;
    note(noteId, 'bad', error.message);
    return error;
  }
}

// Sends a request, by default to this page's node. Fails without an answer in time; an error status is an answer.
// `stop` is a signal that ends the wait.
async function ask(path, { origin = '', timeout = READ_TIMEOUT_MS, headers = {}, stop, ...options } = {}) {
  const sentToken = token();
  if (sentToken) headers.authorization = `Bearer ${sentToken}`;
  const signal = stop ? AbortSignal.any([stop, AbortSignal.timeout(timeout)]) : AbortSignal.timeout(timeout);
  const answer = await fetch(origin + path, { ...options, headers, signal, cache: 'no-store', credentials: 'omit' });
  // A node that stops within the body has not answered.
  const body = await answer.arrayBuffer();
  if (origin === '' && answer.status === 401 && sentToken === token()) askForToken();
  return { status: answer.status, headers: answer.headers, url: answer.url, body };
}

// Like `ask`, but fails with a Trouble.
async function read(path, options) {
  try {
    return await ask(path, options);
  } catch {
    throw new Trouble('The node does not answer.');
  }
}

// Sends a request that may change data. An answer that it returns tells what has happened.
async function write(path, options) {
  writes.underWay += 1;
  const answer = await ask(path, { timeout: LONG_TIMEOUT_MS, ...options }).catch(() => null);
  writes.underWay -= 1;
  if (answer === null && options.stop?.aborted) throw new UnknownOutcome('the wait was stopped');
  return withKnownOutcome(answer);
}

// Fails unless the answer to a write tells its outcome. `answer` is null if none came.
function withKnownOutcome(answer) {
  if (answer === null) throw new UnknownOutcome('the node did not answer');
  const problem = problemOf(answer);
  // A proxy's error says nothing about what the node has done.
  if (answer.status >= 500 && (problem === null || answer.status === 504 || problem.outcome === 'unknown')) {
    throw new UnknownOutcome(problem?.detail ?? problem?.error ?? `the answer was ${answer.status}`);
  }
  return answer;
}

// Fails unless the status is a success.
function succeeded(answer) {
  if (answer.status >= 300) throw new Trouble(reason(answer));
  return answer;
}

function json(answer) {
  return JSON.parse(new TextDecoder().decode(answer.body));
}

// The JSON of an error. Null for a success, and for an error that doesn't come from a node.
function problemOf(answer) {
  try {
    const problem = answer.status >= 400 ? json(answer) : null;
    return problem?.title || problem?.error ? problem : null;
  } catch {
    return null;
  }
}

// The text of an error.
function reason(answer) {
  const problem = problemOf(answer);
  if (problem === null) return `The node answered ${answer.status}.`;
  return problem.title ? `${problem.title}: ${problem.detail}.` : problem.error;
}

// A sentence about an answer that surviving copies have given; otherwise empty.
function doubtAbout(answer) {
  return answer.headers.has('jumpgate-degraded') ? ' As the surviving copies have it: there is no quorum.' : '';
}

// An id that makes a write happen once, however often it is sent. (randomUUID needs https.)
function onceId() {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), hex).join('');
}

// The path of a key. Browsers remove segments of one or two dots from a path, even if they are encoded.
function pathOf(root, key) {
  if (key === '.' || key === '..') throw new Trouble('Browsers cannot send this key; use the console.');
  const path = `${root}/kv/${encodedName(key)}`;
  if (path.length > PATH_MAX) throw new Trouble('This key is too long for a URL; use the console.');
  return path;
}

// The URL path of a file, or of a folder if `path` ends with a slash.
function pathOfFile(path) {
  const names = path.split('/');
  if (names.includes('.') || names.includes('..')) throw new Trouble('A path must not have the names . and ..');
  return `/v1/files/${names.map(encodedName).join('/')}`;
}
