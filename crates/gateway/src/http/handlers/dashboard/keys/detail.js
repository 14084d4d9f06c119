// The panel beside the list of keys. It reads the open key, and has what all types share: expiry, download and delete.

// Of a longer string the page reads only the beginning.
const READ_BYTES_MAX = 1024 * 1024;
const CHANGED = 'Not saved: it has changed since it was read. Reload it, then change it again.';

const detail = {
  root: null,
  key: null,
  isNew: false, // the form for a new key is shown
  kind: null, // string, file, folder, or the type of a collection; null until the key is read
  size: '',
  etag: null,
  endsAt: null, // when the key expires, by `performance.now`
  turn: 0, // counts what was opened, so that a late answer for an earlier key changes nothing
  isBusy: false,
};

function isOpen(root, key, isNew) {
  const isSameKey =
    key === null || detail.key === null ? key === detail.key : encodedName(key) === encodedName(detail.key);
  return root === detail.root && isSameKey && isNew === detail.isNew;
}

// Whether there are unsaved changes.
function isEdited() {
  return isStringEdited() || isMemberEdited() || isNewKeyEdited();
}

// Asks before unsaved changes are thrown away.
async function mayDiscard() {
  return !isEdited() || confirmed('Discard your changes?', 'What you have typed is not saved.', 'Discard');
}

// Shows a key, the form for a new one, or nothing.
function showDetail(root, key, isNew) {
  const hadFocus = $('detail').contains(document.activeElement);
  const openLink = $('keys').querySelector('[aria-current]');
  Object.assign(detail, { root, key, isNew, turn: detail.turn + 1 });
  clearDetail();
  note('detail-note', '', '');
  $('keys-view').classList.toggle('has-detail', key !== null || isNew);
  $('detail-empty').hidden = key !== null || isNew;
  $('detail-head').hidden = key === null && !isNew;
  say($('detail-title'), key === null ? `A new key in ${spaceInWords(root)}` : shownName(key));
  if (isNew) return openNewKeyForm();
  if (key === null) return hadFocus ? (openLink ?? $('keys-prefix')).focus() : undefined;
  // On a narrow screen the panel takes the place of the list.
  if (hadFocus || !$('keys-form').checkVisibility()) $('detail-title').focus();
  note('detail-note', '', 'Reading …');
  return readKey();
}

function clearDetail() {
  Object.assign(detail, { kind: null, size: '', etag: null, endsAt: null });
  for (const id of ['editor', 'members', 'member-form', 'new-form', 'detail-file']) $(id).hidden = true;
  showFacts();
}

// Reads the open key, and shows it.
async function readKey() {
  detail.turn += 1;
  const { root, key, turn } = detail;
  try {
    // Unlike a URL, the form of this route takes any key.
    const members = await askForMembers(root, key, '');
    // A cluster of a low level has only strings.
    const isString = /:(wrong-type|level-too-low)$/.test(problemOf(members)?.type);
    const answer = isString ? await askForString(root, key) : members;
    if (turn !== detail.turn) return;
    if (answer.status === 404) {
      // The user may want to copy what was typed.
      const keepsForm = isMemberEdited();
      clearDetail();
      $('member-form').hidden = !keepsForm;
      return note('detail-note', 'warn', `There is no such key in ${spaceInWords(root)}.${doubtAbout(answer)}`);
    }
    succeeded(answer);
    note('detail-note', 'warn', doubtAbout(answer).trim());
    $(isString ? 'members' : 'editor').hidden = true;
    if (isString) showStringOrFile(answer);
    else showMembers(json(answer), [FIRST_PAGE]);
  } catch (error) {
    if (!(error instanceof Trouble)) throw error;
    if (turn === detail.turn) note('detail-note', 'bad', error.message);
  }
}

// The answer has the `size` of the whole value, also if its body is only the beginning.
async function askForString(root, key) {
  const head = await read(pathOf(root, key), { method: 'HEAD' });
  const size = Number(head.headers.get('content-length'));
  const options = { timeout: LONG_TIMEOUT_MS };
  if (head.status === 200 && head.headers.has('content-encoding')) {
    // The browser decodes it, which fails for a part of it, and if the header is wrong.
    const whole = size > READ_BYTES_MAX ? null : await read(pathOf(root, key), options).catch(() => null);
    return { ...(whole ?? head), size };
  }
  if (size > READ_BYTES_MAX) options.headers = { range: `bytes=0-${DUMPED_BYTES_MAX * 4}` };
  const answer = await read(pathOf(root, key), options);
  return { ...answer, size: answer.status === 206 ? size : answer.body.byteLength };
}

function showStringOrFile(answer) {
  const fileKind = fileKindOf(detail.root, detail.key, answer.headers.get('content-type'));
  const expires = answer.headers.get('jumpgate-expires-in');
  detail.etag = answer.headers.get('etag');
  detail.endsAt = expires === null ? null : performance.now() + Number(expires);
  detail.kind = fileKind ?? 'string';
  detail.size = fileKind ? sizeInManifest(answer) : bytes(answer.size);
  $('detail-file').hidden = fileKind === null;
  $('editor').hidden = true;
  $('member-form').hidden = !isMemberEdited();
  if (fileKind) $('detail-folder').href = addressOf('files', { path: folderOf(pathInTree()) });
  else showString(answer);
  showFacts();
}

// Any client may have written the manifest.
function sizeInManifest(answer) {
  try {
    const { size } = json(answer);
    return Number.isFinite(size) ? bytes(size) : '';
  } catch {
    return '';
  }
}

// The path of the file or folder that the open key stands for.
function pathInTree() {
  return detail.key.slice(FILES_PREFIX.length);
}

function showFacts() {
  const { kind, key, size, endsAt } = detail;
  const isWritable = kind !== null && kind !== 'file' && kind !== 'folder' && mayWrite(key);
  const left = endsAt === null ? null : endsAt - performance.now();
  const expiry = left === null ? 'no expiry' : left > 0 ? `expires in ${age(left)}` : 'expired';
  const words = [size, expiry, `in ${spaceInWords(detail.root ?? MAIN_ROOT)}`].filter(Boolean).join(' · ');
  $('detail-facts').replaceChildren(...(kind === null ? [] : [badge(kind), words]));
  $('detail-reload').hidden = key === null;
  $('detail-download').hidden = kind !== 'string' && !(kind === 'file' && reaches(pathInTree()));
  $('detail-expiry').hidden = !isWritable;
  $('detail-delete').hidden = !isWritable;
}

// Runs one change of the open key at a time. `act` gets a function that tells whether that key is still open.
// Returns the trouble, or null.
async function changeKey(act) {
  if (detail.isBusy) return null;
  const { root, key, isNew } = detail;
  const isStillOpen = () => isOpen(root, key, isNew);
  detail.isBusy = true;
  $('detail').ariaBusy = 'true';
  note('detail-note', '', '');
  try {
    await act(isStillOpen);
    return null;
  } catch (error) {
    if (!(error instanceof Trouble)) throw error;
    if (isStillOpen()) note('detail-note', 'bad', error.message);
    else note('keys-news', 'bad', `${key === null ? 'The new key' : shownName(key)}: ${error.message}`);
    return error;
  } finally {
    detail.isBusy = false;
    $('detail').ariaBusy = null;
  }
}

async function changeExpiry(isStillOpen) {
  const { root, key, kind, etag } = detail;
  const words = 'For example 30s, 15m, 2h or 7d. Leave it empty, and the key never expires.';
  const typed = await prompted(`The expiry of ${shownName(key)}`, words, 'Set', 'Expires in');
  if (typed === null) return;
  const ms = expiryMs(typed);
  const headers = { 'content-type': 'application/json', 'idempotency-key': onceId() };
  // The editor goes on with the new version, so that must have the value which it shows.
  if (kind === 'string') headers['if-match'] = etag;
  const body = JSON.stringify({ ttl: ms === null ? null : `${ms}ms` });
  const answer = await write(pathOf(root, key), { method: 'PATCH', headers, body });
  if (answer.status === 412) throw new Trouble(CHANGED);
  succeeded(answer);
  showKeys();
  if (!isStillOpen()) return;
  Object.assign(detail, { etag: answer.headers.get('etag'), endsAt: ms === null ? null : performance.now() + ms });
  showFacts();
  note('detail-note', 'good', 'The expiry is saved.');
}

async function removeKey(isStillOpen) {
  const { root, key, kind, size, etag } = detail;
  const title = `Delete ${shownName(key)}?`;
  const remove = (condition) =>
    write(pathOf(root, key), { method: 'DELETE', headers: { ...condition, 'idempotency-key': onceId() } });
  const words = `It is a ${TYPE_NAMES[kind] ?? kind} of ${size} in ${spaceInWords(root)}. This can't be undone.`;
  if (!(await confirmed(title, words, 'Delete'))) return;
  let answer = await remove({ 'if-match': etag });
  if (answer.status === 412) {
    // A busy queue never keeps its version for long.
    if (!(await confirmed(title, 'It has changed since it was read.', 'Delete anyway'))) return;
    answer = await remove({});
  }
  if (answer.status !== 404) succeeded(answer);
  note('keys-news', 'good', `${shownName(key)} is deleted.`);
  showKeys();
  if (!isStillOpen()) return;
  clearDetail();
  if (shownView === 'keys') goInstead(addressInList());
}

function downloadKey() {
  const path = detail.kind === 'file' ? pathOfFile(pathInTree()) : pathOf(detail.root, detail.key);
  return download(path, shownName(detail.key).split('/').pop() || 'value');
}

async function reloadKey() {
  if (isStringEdited() && !(await mayDiscard())) return;
  // A list's indices are counted from its first page, and may have moved since.
  if ($('members').hidden || detail.kind === 'list') await readKey();
  else await attempt('detail-note', () => turnMembersPage(viewer.pages));
  followReloadedMember();
}

function startDetail() {
  on('detail-reload', 'click', reloadKey);
  on('detail-download', 'click', () => attempt('detail-note', downloadKey));
  on('detail-expiry', 'click', () => changeKey(changeExpiry));
  on('detail-delete', 'click', () => changeKey(removeKey));
  on('detail-close', 'click', () => go(addressInList()));
  setInterval(() => detail.endsAt !== null && showFacts(), 1000);
}
