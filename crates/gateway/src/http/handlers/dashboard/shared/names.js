// Key spaces, and names. A key space is known by the root of its routes. A name is a string, or bytes if it isn't
// UTF-8.

const DATABASES = 16;
const MAIN_ROOT = '/v1';
const BINARY_ROOT = '/v1/binary';
const NAME_SHOWN_MAX = 300;

function rootOf(db) {
  return `/v1/db/${db}`;
}

// The number of the database with this root; null for the main key space.
function dbOf(root) {
  return root.startsWith('/v1/db/') ? Number(root.slice('/v1/db/'.length)) : null;
}

// How an address names a key space: `main`, `binary`, or the number of a database.
function spaceOf(root) {
  return root === MAIN_ROOT ? 'main' : root.split('/').pop();
}

// A key space within a sentence.
function spaceInWords(root) {
  return dbOf(root) === null ? 'the main key space' : `database ${dbOf(root)}`;
}

// The text that bytes are, or null if they aren't UTF-8.
function decoded(buffer) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(buffer);
  } catch {
    return null;
  }
}

function bytesOf(name) {
  return typeof name === 'string' ? new TextEncoder().encode(name) : name;
}

function fromBase64(base64) {
  return Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
}

// The name in an item of a listing or a change. Null if there is none.
function nameOf(item) {
  if (item.key_base64 == null) return item.key ?? null;
  const name = fromBase64(item.key_base64);
  return decoded(name) ?? name;
}

function escaped(nameBytes) {
  const isPlain = (byte) => byte > 31 && byte < 127 && byte !== 0x5c;
  return Array.from(nameBytes, (byte) => (isPlain(byte) ? String.fromCharCode(byte) : `\\x${hex(byte)}`)).join('');
}

// Text in which characters that are invisible, or turn the direction of writing, appear as \xNN.
function visible(words) {
  return words.replace(/[\p{Cc}\p{Bidi_Control}\u00a0\u00ad\u200b\u2060\ufeff]/gu, (letter) =>
    escaped(bytesOf(letter)),
  );
}

// A name for people. Spaces at its ends are escaped too, and so is text that looks like an escape.
function shownName(name) {
  if (name.length === 0) return '(the empty key)';
  const start = name.slice(0, NAME_SHOWN_MAX);
  const inner = typeof name === 'string' ? visible(start.replace(/\\(?=x[\da-f]{2})/g, '\\x5c')) : escaped(start);
  const words = inner.replace(/^ | $/g, '\\x20');
  return name.length > NAME_SHOWN_MAX ? `${words}…` : words;
}

// A name with %NN for each byte that has a meaning in a URL.
function encodedName(name) {
  const encode = (byte) => (/[\w.~*:-]/.test(String.fromCharCode(byte)) ? String.fromCharCode(byte) : `%${hex(byte)}`);
  return Array.from(bytesOf(name), encode).join('');
}

// The bytes of text in which `sequence` matches a byte, and captures its two hexadecimal digits.
function unescaped(words, sequence) {
  const parts = words.split(sequence);
  return Uint8Array.from(parts.flatMap((part, nth) => (nth % 2 ? [Number.parseInt(part, 16)] : [...bytesOf(part)])));
}

// The reverse of `encodedName`.
function decodedName(encoded) {
  const name = unescaped(encoded, /%([\da-f]{2})/i);
  return decoded(name) ?? name;
}
