// Reads commands and writes replies as redis-cli does.

const REPLY_LINES_MAX = 1000;
const REPLY_STRING_MAX = 64 * 1024;
const ESCAPES = { n: '\n', r: '\r', t: '\t', b: '\b', a: '\x07' };
// A line's end, a word in double quotes, one in single quotes, a bare word, or a quote that isn't closed. Only ASCII's
// white space ends a word.
const WORD = /(\n)|"((?:[^"\\]|\\.)*)"(?=[ \t\n])|'((?:[^'\\]|\\.)*)'(?=[ \t\n])|([^ \t\n"'][^ \t\n]*)|["']/gs;

// The commands in `typed`, one a line. Each has its `words`, which are bytes where they aren't UTF-8, and its `line`.
function commandsIn(typed) {
  const commands = [];
  let [words, start] = [[], 0];
  for (const { 1: end, 2: double, 3: single, 4: bare, index } of `${typed}\n`.matchAll(WORD)) {
    if (end) {
      if (words.length > 0) commands.push({ words, line: typed.slice(start, index).trim() });
      [words, start] = [[], index];
    } else if (double !== undefined) words.push(unquoted(double));
    else if (single !== undefined) words.push(single.replaceAll("\\'", "'"));
    else if (bare !== undefined) words.push(bare);
    else throw new Trouble("A quote isn't closed, or no space follows it.");
  }
  return commands;
}

function unquoted(quoted) {
  // Every escape becomes \xNN first, so that an escaped backslash doesn't begin another one.
  const asBytes = (_, digits, letter) =>
    digits ? `\\x${digits}` : letter === '\\' ? '\\x5c' : (ESCAPES[letter] ?? letter);
  const word = unescaped(quoted.replace(/\\(?:x([\da-fA-F]{2})|([\s\S]))/g, asBytes), /\\x([\da-fA-F]{2})/);
  return decoded(word) ?? word;
}

// A string of a reply in quotes, so that it can be pasted into a command.
function quotedReply(base64) {
  const stored = fromBase64(base64);
  const text = decoded(stored);
  const start = (text ?? stored).slice(0, REPLY_STRING_MAX);
  const shown =
    text === null
      ? escaped(start)
      : visible(start.replaceAll('\\', '\\\\').replace(/\r/g, '\\r').replace(/\n/g, '\\n'));
  const rest = start.length < (text ?? stored).length ? ` … (${bytes(stored.length)} in all)` : '';
  return `"${shown.replaceAll('"', '\\"')}"${rest}`;
}

// Yields the lines of a reply. In a transaction's reply, each element is an object with a `result` or an `error`.
function* linesOfReply(reply, isWhole = true) {
  if (reply === null) yield '(nil)';
  else if (typeof reply === 'bigint' || typeof reply === 'number') yield `(integer) ${reply}`;
  else if (typeof reply === 'string') yield isWhole && reply === 'OK' ? reply : quotedReply(reply);
  else if (!Array.isArray(reply)) yield* 'error' in reply ? [`(error) ${reply.error}`] : linesOfReply(reply.result);
  else if (reply.length === 0) yield '(empty array)';
  else {
    const width = String(reply.length).length;
    for (const [nth, element] of reply.entries()) {
      let margin = `${String(nth + 1).padStart(width)}) `;
      for (const line of linesOfReply(element, false)) {
        yield margin + line;
        margin = ' '.repeat(width + 2);
      }
    }
  }
}

function shownReply(reply) {
  const lines = [];
  for (const line of linesOfReply(reply)) {
    if (lines.length === REPLY_LINES_MAX) return `${lines.join('\n')}\n… (${counted(reply.length, 'element')} in all)`;
    lines.push(line);
  }
  return lines.join('\n');
}
