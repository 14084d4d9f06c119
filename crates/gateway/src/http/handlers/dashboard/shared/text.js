// Lets a text field edit stored bytes, and changes nothing but what the user has typed.
//
// A <textarea> turns every line end into LF. So the stored line ends are put back before a value is saved.

const EDITED_BYTES_MAX = 256 * 1024;

// The text that `stored` is, or null if it is binary.
function textOf(stored) {
  const value = decoded(stored);
  return value === null || value.includes('\0') ? null : value;
}

// The `text` for a field, a `remark` about its form, and `toBytes`, which takes the field's text after the edit.
function editable(stored) {
  const value = textOf(stored);
  if (value === null) {
    const toBytes = (typed) => unescaped(typed, /\\x([\da-fA-F]{2})/);
    return { text: escaped(stored), remark: 'binary: \\xNN is one byte', toBytes };
  }
  const remark = value.includes('\r\n') ? 'CRLF line ends are kept' : '';
  return { text: value.replace(/\r\n?/g, '\n'), remark, toBytes: (typed) => bytesOf(withLineEnds(typed, value)) };
}

// `typed` with the line ends of `original`. A line keeps its own end, and a new line gets the most frequent one.
function withLineEnds(typed, original) {
  if (!original.includes('\r')) return typed;
  const ends = original.match(/\r\n?|\n/g);
  const lines = typed.split('\n');
  const last = lines.pop();
  if (lines.length === ends.length) return lines.map((line, nth) => line + ends[nth]).join('') + last;
  const endsByLine = new Map();
  for (const [nth, line] of original
    .split(/\r\n?|\n/)
    .slice(0, -1)
    .entries()) {
    if (!endsByLine.has(line)) endsByLine.set(line, []);
    endsByLine.get(line).push(ends[nth]);
  }
  const frequency = (end) => ends.filter((other) => other === end).length;
  const [usual] = ['\r\n', '\n', '\r'].sort((one, other) => frequency(other) - frequency(one));
  return lines.map((line) => line + (endsByLine.get(line)?.shift() ?? usual)).join('') + last;
}

const DUMPED_BYTES_MAX = 1024;

// The first bytes as a hex dump.
function dump(stored) {
  const lines = [];
  for (let at = 0; at < Math.min(stored.length, DUMPED_BYTES_MAX); at += 16) {
    const part = [...stored.slice(at, at + 16)];
    const digits = part.map(hex).join(' ').padEnd(47);
    const letters = part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${at.toString(16).padStart(4, '0')}  ${digits}  ${letters}`);
  }
  if (stored.length > DUMPED_BYTES_MAX) lines.push('…');
  return lines.join('\n');
}
