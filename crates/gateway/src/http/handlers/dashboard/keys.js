// Shows and edits keys. A value is saved only if its version hasn't changed since it was read, so two users don't overwrite
// each other's edits. Writes go to this page's node, which forwards them.

const PAGE_KEYS = 15;
const SHOWN_BYTES_MAX = 256 * 1024;
// A node takes 64 KiB for a request's line and headers.
const PATH_MAX = 60000;
// Behind a proxy, or after a redirect, another node than this page's may answer.
const TOO_OLD = 'The node that has answered runs an earlier release, which lacks this.';

const keys = { root: '/v1', search: '', cursors: [''], next: null, isAsked: false, isStopped: false, asked: 0, isChosen: false, isEmpty: false };
// `opened` counts what was opened, so that a late answer for an earlier key changes nothing.
const editor = { root: '/v1', key: null, etag: null, bytes: null, kept: [], isText: true, ttl: null, was: '', deletesAt: 0, opened: 0 };

// Large values take their time on slow lines.
const VALUE_TIMEOUT_MS = 60000;

// Stored headers that a new text keeps. The browser has undone a Content-Encoding.
const KEPT = ['cache-control', 'content-disposition', 'content-language'];

function note(id, kind, text) {
  $(id).className = `note ${kind}`;
  say($(id), text);
}

// ------------------------------------------------------------------------------------------------------------------- list

// Text without wildcards is a prefix.
function isPattern(search) {
  return /[*?[]/.test(search);
}

// Asks for up to `limit` keys after `cursor`.
function askForKeys({ root, search }, cursor, limit) {
  const parameters = new URLSearchParams({ limit, cursor, [isPattern(search) ? 'match' : 'prefix']: search });
  // The cursor after a long key of a database doesn't fit into a URL.
  if (root !== '/v1') return ask(`${root}/${isPattern(search) ? 'search' : 'list'}`, { method: 'POST', body: parameters });
  return ask(`/v1/${isPattern(search) ? 'search' : 'kv'}?${parameters}`);
}

// Shows the page of the last cursor, and then `news` if there is any. A node looks at a limited number of keys for each
// request. So a search goes on until the page is full, the keys end, or the user stops it.
async function showKeys(news = '') {
  Object.assign(keys, { isAsked: true, isStopped: false, asked: keys.asked + 1 });
  const { root, search, asked } = keys;
  const found = { items: [], cursor: keys.cursors[keys.cursors.length - 1], examined: 0, isDegraded: false };
  $('keys-previous').disabled = true;
  $('keys-next').disabled = true;
  try {
    for (let round = 0; ; round += 1) {
      const answer = await askForKeys({ root, search }, found.cursor, PAGE_KEYS - found.items.length);
      if (asked !== keys.asked) return;
      // A token for one database isn't shown the main key space.
      keys.isEmpty = answer.status === 403;
      if (answer.status !== 200) return note('keys-note', 'bad', answer.status === 404 ? TOO_OLD : reason(answer));
      const page = json(answer);
      if (round === 0) $('keys').replaceChildren();
      $('keys').append(...page.items.map((item) => rowOfKey(root, item)));
      found.items.push(...page.items);
      found.examined += page.examined ?? 0;
      found.isDegraded ||= answer.headers.has('jumpgate-degraded');
      keys.next = found.cursor = page.cursor;
      if (!page.cursor || !isPattern(search) || found.items.length >= PAGE_KEYS || keys.isStopped) break;
      $('keys-stop').hidden = false;
      note('keys-note', '', `Searching: ${count(found.items.length)} of ${count(found.examined)} keys match so far.`);
    }
    keys.isEmpty = found.items.length === 0;
    note('keys-note', news ? 'good' : '', news || summaryOfPage(found));
  } catch {
    if (asked === keys.asked) note('keys-note', 'bad', 'The node does not answer.');
  } finally {
    if (asked === keys.asked) {
      $('keys-stop').hidden = true;
      $('keys-previous').disabled = keys.cursors.length < 2;
      $('keys-next').disabled = !keys.next;
    }
  }
}

function summaryOfPage({ items, cursor, examined, isDegraded }) {
  const doubt = isDegraded ? ' As the surviving copies have it: there is no quorum.' : '';
  if (keys.isStopped && cursor) return `Stopped after ${count(examined)} keys. Next goes on.${doubt}`;
  if (items.length > 0 || cursor) return `page ${keys.cursors.length}.${doubt}`;
  if (keys.cursors.length > 1) return `No further keys.${doubt}`;
  if (isPattern(keys.search)) return `No key matches that pattern.${doubt}`;
  return (keys.search ? 'No key begins with that.' : 'This key space has no keys.') + doubt;
}

// An application for Redis has its keys in a database, and none in the main key space. So an empty list goes to the database with
// the most keys, until the user chooses for themselves.
function leaveEmptySpace({ databases }) {
  if (keys.isChosen || !keys.isEmpty || !databases || keys.root !== '/v1') return;
  const fullest = databases.reduce((one, other) => (other.keys > one.keys ? other : one));
  $('keys-space').value = rootOf(fullest.db);
  if ($('feed-space').value === '/v1') {
    $('feed-space').value = rootOf(fullest.db);
    chooseFeed();
  }
  firstPage();
}

function rowOfKey(root, item) {
  const key = nameOf(item);
  const button = el('button', { type: 'button' }, shownName(key));
  button.addEventListener('click', () => (item.type ? openCollection : openKey)(root, key));
  return el('tr', {}, el('td', {}, button), el('td', { class: 'number' }, bytes(item.size)),
    el('td', { class: 'wide' }, item.type ? summaryOf(item) : item.content_type ?? ''), el('td', { class: 'number' }, item.expires_in_ms == null ? '' : age(item.expires_in_ms)));
}

function firstPage() {
  const [root, search] = [$('keys-space').value, $('keys-prefix').value];
  // If the new listing fails, the old keys must not pass for its own.
  if (root !== keys.root || search !== keys.search) $('keys').replaceChildren();
  Object.assign(keys, { root, search, cursors: [''], next: null });
  showKeyCount();
  return showKeys();
}

// ----------------------------------------------------------------------------------------------------------------- editor

// The path of a key. Browsers remove segments of one or two dots from a path, even if they are encoded.
function pathOf(root, key) {
  if (key === '.' || key === '..') throw new Error('Browsers cannot send this key; use the command line.');
  const path = `${root}/kv/${encodedName(key)}`;
  if (path.length > PATH_MAX) throw new Error('This key is too long for a URL; use a Redis client.');
  return path;
}

// The editor keeps its key space when the list changes to another, so its title names it.
function titleIn(root, words) {
  const space = [...$('keys-space').options].find((option) => option.value === root);
  return root === '/v1' ? words : `${words} in ${space.textContent}`;
}

function showTitle(words) {
  say($('editor-title'), titleIn(editor.root, words));
}

// Asks before unsaved changes are thrown away.
function mayLeave() {
  return !isEdited() || confirm('The changes to the open key are not saved. Throw them away?');
}

async function openKey(root, key, isReload = false) {
  if (!isReload && !mayLeave()) return;
  note('editor-note', '', '');
  closeCollection();
  editor.opened += 1;
  const { opened } = editor;
  try {
    const answer = await ask(pathOf(root, key), { timeout: VALUE_TIMEOUT_MS });
    if (opened !== editor.opened) return;
    if (answer.headers.has('jumpgate-type')) return openCollection(root, key);
    if (answer.status !== 200) return note('keys-note', 'bad', answer.status === 404 ? `${shownName(key)} is gone.` : reason(answer));
    Object.assign(editor, { root, key });
    editor.etag = answer.headers.get('etag');
    editor.bytes = answer.body;
    editor.kept = KEPT.map((name) => [name, answer.headers.get(name)]).filter(([, value]) => value !== null);
    fillEditor(answer);
    $('editor').scrollIntoView({ block: 'nearest' });
    $(['editor-json', 'editor-value'].find((id) => $(id).offsetParent !== null)).focus({ preventScroll: true });
  } catch (error) {
    note('keys-note', 'bad', error.name === 'Error' ? error.message : 'The node does not answer.');
  }
}

function fillEditor(answer) {
  const value = textOf(editor.bytes);
  editor.isText = value !== null;
  showTitle(shownName(editor.key));
  $('editor-key-row').hidden = true;
  $('editor-type').value = answer.headers.get('content-type') ?? '';
  const expires = answer.headers.get('jumpgate-expires-in');
  $('editor-ttl').value = expires === null ? '' : `${Math.max(1, Math.round(expires / 1000))}s`;
  editor.ttl = expires === null ? null : { shown: $('editor-ttl').value, endsAt: performance.now() + Number(expires) };
  $('editor-value').value = editor.isText ? value : dump(editor.bytes);
  $('editor-value').readOnly = !editor.isText;
  $('editor-save').disabled = !editor.isText;
  for (const id of ['editor-delete', 'editor-reload', 'editor-download']) $(id).hidden = false;
  $('editor').hidden = false;
  if (!editor.isText) note('editor-note', '', `${bytes(editor.bytes.byteLength)} that aren't text, or are too long to edit here.`);
  showFormatted(true);
  if (!editor.isText && !$('editor-json').hidden) note('editor-note', '', `${bytes(editor.bytes.byteLength)} that can't be edited here.`);
  settle();
}

// Shows the value as indented JSON if `isWanted` and it is JSON. Edits are made to the stored text, so that saving changes
// nothing but what was typed.
function showFormatted(isWanted) {
  const stored = () => (editor.bytes.byteLength > JSON_BYTES_MAX ? null : decoded(editor.bytes));
  const formatted = formattedJson(editor.isText ? $('editor-value').value : stored());
  const isShown = isWanted && formatted !== null;
  say($('editor-json'), isShown ? formatted : '');
  $('editor-json').hidden = !isShown;
  $('editor-value-row').hidden = isShown;
  $('editor-format').hidden = formatted === null || !editor.isText;
  say($('editor-format'), isShown ? 'Edit' : 'Show formatted');
}

// The value as text, if a text field can hold it unchanged.
function textOf(buffer) {
  if (buffer.byteLength > SHOWN_BYTES_MAX) return null;
  const value = decoded(buffer);
  return value === null || /[\r\0]/.test(value) ? null : value;
}

// The first bytes as a hex dump.
function dump(buffer) {
  const lines = [];
  const shown = new Uint8Array(buffer.slice(0, 512));
  for (let at = 0; at < shown.length; at += 16) {
    const part = [...shown.slice(at, at + 16)];
    const digits = part.map(hex).join(' ').padEnd(47);
    const letters = part.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${at.toString(16).padStart(4, '0')}  ${digits}  ${letters}`);
  }
  if (buffer.byteLength > shown.length) lines.push('…');
  return lines.join('\n');
}

function newKey() {
  if (!mayLeave()) return;
  closeCollection();
  editor.opened += 1;
  // What is typed is text.
  const root = keys.root === '/v1/binary' ? '/v1' : keys.root;
  Object.assign(editor, { root, key: null, etag: null, bytes: null, kept: [], isText: true, ttl: null });
  showTitle('A new key');
  $('editor-key-row').hidden = false;
  $('editor-key').value = $('keys-prefix').value.split(/[*?[]/)[0];
  $('editor-type').value = 'text/plain';
  $('editor-ttl').value = '';
  $('editor-value').value = '';
  $('editor-value').readOnly = false;
  $('editor-save').disabled = false;
  for (const id of ['editor-delete', 'editor-reload', 'editor-download']) $(id).hidden = true;
  note('editor-note', '', '');
  $('editor').hidden = false;
  showFormatted(false);
  settle();
  $('editor-key').focus();
}

function contents() {
  return ['editor-key', 'editor-type', 'editor-ttl', 'editor-value'].map((id) => $(id).value).join('\0');
}

// The editor shows the stored value.
function settle(saved = contents()) {
  editor.was = saved;
  editor.deletesAt = 0;
  say($('editor-delete'), 'Delete');
}

// Whether there are unsaved changes.
function isEdited() {
  return !$('editor').hidden && contents() !== editor.was;
}

async function save() {
  const isNew = editor.key === null;
  const key = isNew ? $('editor-key').value : editor.key;
  if (isNew && !key) return note('editor-note', 'bad', 'A key needs a name.');
  const headers = { ...Object.fromEntries(editor.kept), 'idempotency-key': onceId() };
  const type = $('editor-type').value.trim();
  if (type) headers['content-type'] = type;
  if (isNew) headers['if-none-match'] = '*';
  else headers['if-match'] = editor.etag;
  // The field has the time that was left when the key was read. Unless it is changed, the key ends when it would have.
  const keepsEnd = editor.ttl?.shown === $('editor-ttl').value;
  const ttl = keepsEnd ? `${Math.max(1, Math.round(editor.ttl.endsAt - performance.now()))}ms` : $('editor-ttl').value.trim();
  const parameters = ttl ? `?ttl=${encodeURIComponent(/^\d+$/.test(ttl) ? `${ttl}s` : ttl)}` : '';
  await write(async () => {
    const [{ opened }, saved] = [editor, contents()];
    const body = new TextEncoder().encode($('editor-value').value);
    const answer = await ask(pathOf(editor.root, key) + parameters, { method: 'PUT', body, headers });
    // Another key may have been opened meanwhile.
    if (editor.opened !== opened) return void showKeys();
    if (answer.status === 412) {
      const words = isNew ? 'This key exists already.' : 'Another client has changed it: reload it, then change it again.';
      return note('editor-note', 'bad', words);
    }
    if (answer.status >= 300) return note('editor-note', 'bad', reason(answer));
    Object.assign(editor, { key, etag: answer.headers.get('etag'), bytes: body.buffer, ttl: keepsEnd ? editor.ttl : null });
    showTitle(shownName(key));
    $('editor-key-row').hidden = true;
    for (const id of ['editor-delete', 'editor-reload', 'editor-download']) $(id).hidden = false;
    settle(saved);
    note('editor-note', 'good', `Saved in ${answer.headers.get('jumpgate-copies')} copies.`);
    showKeys();
  });
}

// The first click asks for confirmation, the second one deletes.
async function remove() {
  if (Date.now() - editor.deletesAt > 4000) {
    editor.deletesAt = Date.now();
    say($('editor-delete'), 'Really delete');
    return;
  }
  const { root, key, opened } = editor;
  await write(async () => {
    const answer = await ask(pathOf(root, key), { method: 'DELETE', headers: { 'if-match': editor.etag, 'idempotency-key': onceId() } });
    if (answer.status === 412) return note('editor-note', 'bad', 'Another client has changed it: reload it and look.');
    if (answer.status >= 300 && answer.status !== 404) return note('editor-note', 'bad', reason(answer));
    if (editor.opened === opened) $('editor').hidden = true;
    showKeys(`${shownName(key)} is deleted.`);
  });
}

async function write(act) {
  const buttons = [$('editor-save'), $('editor-delete')];
  for (const button of buttons) button.disabled = true;
  try {
    await act();
  } catch (error) {
    note('editor-note', 'bad', error.name === 'Error' ? error.message : 'The node does not answer. The outcome is unknown.');
  } finally {
    $('editor-save').disabled = !editor.isText;
    $('editor-delete').disabled = false;
  }
}

function download() {
  const link = el('a', { href: URL.createObjectURL(new Blob([editor.bytes])), download: shownName(editor.key).split('/').pop() || 'value' });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10000);
}

function startKeys() {
  const on = (id, event, act) => $(id).addEventListener(event, (happened) => { happened.preventDefault(); act(); });
  offerKeySpaces($('keys-space'));
  on('keys-space', 'change', firstPage);
  on('keys-form', 'submit', firstPage);
  on('keys-next', 'click', () => { keys.cursors.push(keys.next); showKeys(); });
  on('keys-previous', 'click', () => { keys.cursors.pop(); showKeys(); });
  on('keys-stop', 'click', () => { keys.isStopped = true; });
  on('editor-value', 'input', () => showFormatted(false));
  on('editor-format', 'click', () => { showFormatted($('editor-json').hidden); $('editor-value').focus(); });
  on('key-new', 'click', newKey);
  on('editor', 'submit', save);
  on('editor-delete', 'click', remove);
  on('editor-reload', 'click', () => openKey(editor.root, editor.key, true));
  on('editor-download', 'click', download);
  on('editor-close', 'click', () => { $('editor').hidden = true; settle(); $('key-new').focus(); });
  addEventListener('beforeunload', (event) => { if (isEdited()) event.preventDefault(); });
  for (const event of ['input', 'change', 'submit', 'click']) {
    document.querySelector('.panel.keys').addEventListener(event, () => { keys.isChosen = true; });
  }
  // Loads the first page once a node answers.
  onStatus.push((status) => (keys.isAsked ? leaveEmptySpace(status) : status.cluster_id && showKeys().then(() => leaveEmptySpace(status))));
}
