// Shows and edits a string. It is saved only if its version is still the one that was read.

// Stored headers that a new text keeps.
const KEPT_HEADERS = ['cache-control', 'content-disposition', 'content-language'];
// What a node answers for a value that has no content type.
const NO_TYPE = 'application/octet-stream';

const editor = {
  source: null, // from `editable`; null if the value can't be edited
  kept: {},
  was: '', // the contents of the fields when they were last read or saved
};

function showString(answer) {
  const stored = new Uint8Array(answer.body);
  const isWhole = answer.status === 200;
  // The beginning of a text may end within a character.
  const text = isWhole
    ? textOf(stored)
    : ([0, 1, 2, 3].map((cut) => textOf(stored.slice(0, stored.length - cut))).find(Boolean) ?? null);
  // Saving would store it decoded, which its readers don't expect.
  const encoding = answer.headers.get('content-encoding');
  const isEditable = encoding === null && isWhole && text !== null && stored.length <= EDITED_BYTES_MAX;
  const type = answer.headers.get('content-type') ?? NO_TYPE;
  const keptNames = KEPT_HEADERS.filter((name) => answer.headers.has(name));
  editor.source = isEditable ? editable(stored) : null;
  editor.kept = Object.fromEntries(keptNames.map((name) => [name, answer.headers.get(name)]));
  const isWritable = isEditable && mayWrite(detail.key);
  $('editor-type').value = type === NO_TYPE ? '' : type;
  $('editor-value').value = editor.source?.text ?? text ?? dump(stored);
  $('editor-value').wrap = text === null ? 'off' : 'soft';
  $('editor-type').readOnly = !isWritable;
  $('editor-value').readOnly = !isWritable;
  $('editor-save').hidden = !isWritable;
  const whyNot =
    text === null ? 'binary, shown as a hex dump' : `too long to edit here${isWhole ? '' : '; this is its beginning'}`;
  const encoded = `stored as ${encoding}, so it can't be edited; ${stored.length > 0 ? 'shown decoded' : 'not shown'}`;
  say($('editor-remark'), editor.source?.remark ?? (encoding === null ? whyNot : encoded));
  $('editor').hidden = false;
  editor.was = stringFields();
  showIndented(true);
}

function stringFields() {
  return `${$('editor-type').value}\0${$('editor-value').value}`;
}

function isStringEdited() {
  return !$('editor').hidden && stringFields() !== editor.was;
}

// Shows the value as indented JSON if `isWanted` and it is JSON. Edits are made to the stored text, so that saving
// changes nothing but what was typed.
function showIndented(isWanted) {
  const formatted = formattedJson($('editor-value').value);
  const isShown = isWanted && formatted !== null;
  $('editor-json').replaceChildren(...(isShown ? colouredJson(formatted) : []));
  $('editor-json').hidden = !isShown;
  $('editor-value').hidden = isShown;
  $('editor-format').hidden = formatted === null;
  const isEditNext = isShown && !isStringEdited() && !$('editor-value').readOnly;
  $('editor-format').classList.toggle('primary', isEditNext);
  $('editor-save').classList.toggle('primary', !isEditNext);
  say($('editor-format'), !isShown ? 'Show indented' : $('editor-value').readOnly ? 'Show as stored' : 'Edit');
}

// Sends a string to a key. `ms` is its time to live, or null.
function putString(root, key, body, type, ms, headers) {
  if (!/^[ -~]*$/.test(type)) throw new Trouble('A content type has only ASCII characters.');
  const all = { ...headers, 'idempotency-key': onceId() };
  if (type.trim()) all['content-type'] = type.trim();
  return write(pathOf(root, key) + (ms === null ? '' : `?ttl=${ms}ms`), { method: 'PUT', body, headers: all });
}

async function saveString(isStillOpen) {
  const { root, key, etag, endsAt } = detail;
  const saved = stringFields();
  const body = editor.source.toBytes($('editor-value').value);
  // The key ends when it would have.
  const ms = endsAt === null ? null : Math.max(1, Math.round(endsAt - performance.now()));
  note('detail-note', '', 'Saving …');
  const answer = await putString(root, key, body, $('editor-type').value, ms, { ...editor.kept, 'if-match': etag });
  if (answer.status === 412) throw new Trouble(CHANGED);
  succeeded(answer);
  showKeys();
  if (!isStillOpen()) return;
  Object.assign(detail, { etag: answer.headers.get('etag'), size: bytes(body.length) });
  Object.assign(editor, { was: saved, source: editable(body) });
  showFacts();
  note('detail-note', 'good', `Saved on ${counted(Number(answer.headers.get('jumpgate-copies')), 'node')}.`);
}

function startString() {
  on('editor', 'submit', () => !$('editor-save').hidden && changeKey(saveString));
  on('editor-value', 'input', () => showIndented(false));
  on('editor-format', 'click', () => {
    showIndented($('editor-json').hidden);
    $('editor-value').focus();
  });
}
