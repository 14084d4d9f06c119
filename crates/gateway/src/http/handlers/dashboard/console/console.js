// The console: it runs typed commands, one after the other, and keeps their history for this tab.
//
// Each request is a connection of its own. So the page itself keeps what SELECT has chosen, and what follows MULTI.

const HISTORY = 'jumpgate-history';
const HISTORY_MAX = 200;
const TRANSCRIPT_MAX = 200;
const SUGGESTIONS_MAX = 12;
const BLOCKING = ['BLMOVE', 'BRPOPLPUSH', 'XREAD', 'XREADGROUP'];
// The lines of these may have a password.
const SECRET_COMMAND = /^\s*["']?(auth|hello|acl|config|migrate)\b/im;

// The user has answered a question with Cancel.
class Cancelled extends Trouble {}

const session = {
  root: null,
  queued: null, // the commands since MULTI; null outside a transaction
  isBusy: false,
  stopper: null, // ends the wait for a reply
  history: [],
  recalled: 0, // the place in the history; its length for the line that is being typed
  draft: '',
};

async function showConsoleView(address) {
  const asked = location.hash;
  if (address.root === null || address.root === BINARY_ROOT) {
    const root = keys.root ?? (cluster.status.databases || access.databases ? await fullestRoot() : rootOf(0));
    const db = spaceOf(root === BINARY_ROOT ? MAIN_ROOT : root);
    return location.hash === asked ? goInstead(addressOf('console', { db })) : undefined;
  }
  chooseConsoleSpace(address.root);
  $('console-input').focus();
  await learnWhetherRedisIsOff();
  note('console-off', 'warn', isRedisOff ? `The console is off: ${REDIS_OFF}` : '');
  $('console-form').hidden = isRedisOff;
  $('console-log').classList.toggle('off', isRedisOff);
}

function chooseConsoleSpace(root) {
  if (root !== session.root && session.queued !== null) {
    session.queued = null;
    addToTranscript('DISCARD').finish('warn', 'The transaction is discarded, because the key space has changed.');
  }
  session.root = root;
  offerKeySpaces(
    $('console-space'),
    root,
    reachedRoots().filter((one) => one !== BINARY_ROOT),
  );
  say($('console-prompt'), promptText());
}

function promptText() {
  return `${dbOf(session.root) === null ? 'main' : `db ${dbOf(session.root)}`}${session.queued ? ' (TX)' : ''}>`;
}

// Adds a command to the transcript. `finish` adds its reply.
function addToTranscript(line) {
  const log = $('console-log');
  const reply = el('pre', { class: 'reply waiting' }, '…');
  log.append(el('li', {}, el('pre', { class: 'command' }, el('span', {}, `${promptText()} `), line), reply));
  while (log.childElementCount > TRANSCRIPT_MAX) log.firstChild.remove();
  log.scrollTop = log.scrollHeight;
  return {
    finish(kind, words) {
      reply.className = `reply ${kind}`;
      say(reply, words);
      log.scrollTop = log.scrollHeight;
    },
  };
}

// Runs what is typed. Of several lines, none runs after one that has failed.
async function runTyped() {
  const typed = $('console-input').value;
  if (session.root === null || session.isBusy || typed.trim() === '') return;
  let commands;
  try {
    commands = commandsIn(typed);
  } catch (error) {
    return note('console-hint', 'bad', error.message);
  }
  remember(typed);
  setTyped('');
  showBusy(true);
  let expected = session.root;
  for (const [nth, { words, line }] of commands.entries()) {
    const entry = addToTranscript(SECRET_COMMAND.test(line) ? `${shownName(words[0])} …` : line);
    try {
      if (session.root !== expected) throw new Trouble('Not run: the key space was changed meanwhile.');
      entry.finish('', await replyTo(words));
      if (/^select$/i.test(words[0])) expected = session.root;
    } catch (error) {
      const left = commands.length - nth - 1;
      const message =
        error instanceof UnknownOutcome || error instanceof Cancelled ? error.message : `(error) ${error.message}`;
      entry.finish(
        error instanceof Cancelled ? '' : 'bad',
        left > 0 ? `${message}\nNot run: the ${counted(left, 'command')} after it.` : message,
      );
      break;
    }
  }
  showBusy(false);
  say($('console-prompt'), promptText());
}

function showBusy(isBusy) {
  Object.assign(session, { isBusy, stopper: isBusy ? new AbortController() : null });
  say($('console-run'), isBusy ? 'Stop' : 'Run');
  showHint();
}

// The text of the reply to one command.
async function replyTo(words) {
  if (words.some((word) => typeof word !== 'string')) {
    throw new Trouble('Commands over HTTP take only UTF-8. The view of keys edits binary members.');
  }
  const name = words[0].toUpperCase();
  const { root } = session;
  if (Object.hasOwn(PAGE_COMMANDS, name)) return PAGE_COMMANDS[name](words.slice(1));
  if (name === 'FLUSHDB' && !(await confirmedFlush(root))) throw new Cancelled('Cancelled.');
  if (name === 'FLUSHALL' && !(await confirmedFlushAll(root))) throw new Cancelled('Cancelled.');
  if (session.queued !== null) {
    session.queued.push(words);
    return 'QUEUED';
  }
  const { result } = await postCommands(
    redisRoute(root) + (BLOCKING.includes(name) ? '?timeout=60s' : ''),
    words,
    session.stopper.signal,
  );
  // These are statuses, which have no quotes.
  if (name === 'TYPE' || (name === 'PING' && words.length === 1)) return atob(result);
  return name === 'INFO'
    ? new TextDecoder().decode(fromBase64(result)).replaceAll('\r', '').trim()
    : shownReply(result);
}

// In a database, FLUSHALL empties all databases.
async function confirmedFlushAll(root) {
  if (dbOf(root) === null) return confirmedFlush(root);
  const sizes = await Promise.all(
    reachedRoots()
      .filter((one) => dbOf(one) !== null)
      .map((one) => runCommand(one, ['DBSIZE'])),
  );
  const number = sum(sizes.map(Number));
  const words = `This deletes all their keys, ${count(number)} at this moment. It can't be undone.`;
  return confirmed('Flush all databases?', words, `Delete ${counted(number, 'key')}`);
}

// Ends the transaction, and returns its commands.
function takeQueued(name) {
  const { queued } = session;
  if (queued === null) throw new Trouble(`ERR ${name} without MULTI`);
  session.queued = null;
  return queued;
}

// The commands that the page answers itself. Each gets the arguments.
const PAGE_COMMANDS = {
  CLEAR() {
    $('console-log').replaceChildren();
    return '';
  },
  HELP([topic = '']) {
    if (topic === '')
      return `HELP name shows the syntax of the commands that begin so.\n\n${[...SYNTAX.keys()].join(' ')}`;
    return (
      commandsThatBegin(topic)
        .map((name) => SYNTAX.get(name))
        .join('\n') || 'No command begins with that.'
    );
  },
  SELECT([db, ...rest]) {
    const root = reachedRoots().find((one) => spaceOf(one) === db && one !== BINARY_ROOT);
    if (session.queued !== null) throw new Trouble('ERR a transaction stays in one key space');
    if (!root || rest.length > 0) throw new Trouble('ERR SELECT takes main or a database that the token reaches');
    chooseConsoleSpace(root);
    if (shownView === 'console') go(addressOf('console', { db }));
    return 'OK';
  },
  MULTI() {
    if (session.queued !== null) throw new Trouble('ERR MULTI calls can not be nested');
    session.queued = [];
    return 'OK';
  },
  DISCARD() {
    takeQueued('DISCARD');
    return 'OK';
  },
  async EXEC() {
    const queued = takeQueued('EXEC');
    return shownReply(
      queued.length === 0
        ? []
        : await postCommands(`${redisRoute(session.root)}/multi-exec`, queued, session.stopper.signal),
    );
  },
};

// ------------------------------------------------------------------------------------------------------ the input

function setTyped(typed) {
  $('console-input').value = typed;
  showHint();
}

function commandsThatBegin(start) {
  return [...SYNTAX.keys()].filter((name) => name.startsWith(start.toUpperCase()));
}

// The syntax of the command that is being typed, or the names that it may become.
function showHint() {
  const input = $('console-input');
  const lines = input.value.split('\n');
  input.rows = Math.min(lines.length, 8);
  const [, start, space] = /^\s*(\S*)(\s?)/.exec(lines.at(-1));
  const names = commandsThatBegin(start);
  let hint = SYNTAX.get(start.toUpperCase()) ?? '';
  if (session.isBusy) hint = 'A command is running. Escape stops the wait for it.';
  else if (start === '') hint = 'Enter runs, ↑ and ↓ recall, Tab completes, Shift+Enter adds a line.';
  else if (!space && !hint)
    hint = names.length === 1 ? SYNTAX.get(names[0]) : names.slice(0, SUGGESTIONS_MAX).join('  ');
  note('console-hint', '', hint);
}

function remember(typed) {
  if (typed !== session.history.at(-1) && !SECRET_COMMAND.test(typed)) session.history.push(typed);
  session.history = session.history.slice(-HISTORY_MAX);
  session.recalled = session.history.length;
  try {
    sessionStorage.setItem(HISTORY, JSON.stringify(session.history));
  } catch {
    // The storage is full. The history lasts until the page is reloaded.
  }
}

function recall(step) {
  const { history: lines, recalled } = session;
  if (recalled + step < 0 || recalled + step > lines.length) return;
  if (recalled === lines.length) session.draft = $('console-input').value;
  session.recalled += step;
  setTyped(lines[session.recalled] ?? session.draft);
}

function onConsoleKey(event) {
  const { value, selectionStart } = event.target;
  // Tab moves the focus as usual, unless there is a name to complete.
  const completion = /^\w+$/.test(value) && !SYNTAX.has(value.toUpperCase()) ? commandsThatBegin(value)[0] : undefined;
  if (event.shiftKey || event.isComposing) return;
  if (event.key === 'Enter') runTyped();
  else if (event.key === 'Escape') session.stopper?.abort();
  else if (event.key === 'Tab' && completion) setTyped(`${completion} `);
  else if (event.key === 'ArrowUp' && !value.slice(0, selectionStart).includes('\n')) recall(-1);
  else if (event.key === 'ArrowDown' && !value.slice(selectionStart).includes('\n')) recall(1);
  else return;
  event.preventDefault();
}

function startConsole() {
  views.set('console', showConsoleView);
  session.history = JSON.parse(sessionStorage.getItem(HISTORY) ?? '[]');
  session.recalled = session.history.length;
  on('console-space', 'change', ({ target }) => go(addressOf('console', { db: spaceOf(target.value) })));
  on('console-form', 'submit', () => (session.isBusy ? session.stopper.abort() : runTyped()));
  on('console-input', 'input', showHint);
  on('console-clear', 'click', PAGE_COMMANDS.CLEAR);
  $('console-input').addEventListener('keydown', onConsoleKey);
  showHint();
}
