// The view of keys: its address, and the list of the keys that match a prefix or pattern.

const PAGE_KEYS = 50;
const TYPE_NAMES = { hash: 'hash', list: 'list', set: 'set', zset: 'sorted set', stream: 'stream' };
const FILE_TYPES = { 'application/vnd.jumpgate.file+json': 'file', 'application/vnd.jumpgate.folder+json': 'folder' };
const FILES_PREFIX = 'files/';

const keys = {
  root: null,
  search: '',
  cursors: [''], // of each page up to the one that is shown
  next: null,
  isStopped: false,
  turn: 0, // counts the listings, so that a late answer for an earlier one changes nothing
  address: null, // the last one that was shown
  isStale: false, // another view was shown since the list was read
};

// The address of the present list, with further parameters.
function addressInList(parameters = {}) {
  return addressOf('keys', { db: spaceOf(keys.root), match: keys.search || null, ...parameters });
}

async function showKeysView(address) {
  const asked = location.hash;
  const [key, isNew] = [address.name('key'), address.text('new') !== null && access.mayWrite];
  if (address.root === null) {
    const root = key === null ? await fullestRoot() : MAIN_ROOT;
    const complete = addressOf('keys', { db: spaceOf(root), match: address.text('match'), key });
    return location.hash === asked ? goInstead(complete) : undefined;
  }
  const isSameDetail = isOpen(address.root, key, isNew);
  if (!isSameDetail && !(await mayDiscard())) return location.hash === asked ? go(keys.address) : undefined;
  keys.address = asked;
  const search = address.text('match') ?? firstPrefix();
  if (address.root !== keys.root || search !== keys.search) {
    // If the new listing fails, the old keys must not pass for its own.
    $('keys').replaceChildren();
    Object.assign(keys, { root: address.root, search, cursors: [''], next: null, isStale: true });
    $('keys-prefix').value = search;
    note('keys-note', '', 'Reading …');
    showListButtons();
  }
  const { isStale } = keys;
  keys.isStale = false;
  offerKeySpaces($('keys-space'), keys.root);
  showKeyCount();
  $('key-new').hidden = !access.mayWrite;
  if (isStale) showKeys();
  if (!isSameDetail || (isStale && !isEdited())) showDetail(address.root, key, isNew);
  markOpenKey();
}

// An application for Redis has its keys in a database. So an empty main key space gives way to the fullest database.
async function fullestRoot() {
  const [fullest] = [...(cluster.status.databases ?? [])].sort((one, other) => other.keys - one.keys);
  if (access.databases !== null) return rootOf(fullest?.db ?? access.databases[0]);
  if (!fullest) return MAIN_ROOT;
  const answer = await askForKeys({ root: MAIN_ROOT, search: firstPrefix() }, '', 1).catch(() => null);
  return answer?.status === 200 && json(answer).items.length === 0 ? rootOf(fullest.db) : MAIN_ROOT;
}

// Text without wildcards is a prefix.
function isPattern(search) {
  return /[*?[]/.test(search);
}

// Asks for up to `limit` keys after `cursor`.
function askForKeys({ root, search }, cursor, limit) {
  const parameters = new URLSearchParams({ limit, cursor, [isPattern(search) ? 'match' : 'prefix']: search });
  if (root === MAIN_ROOT) return read(`/v1/${isPattern(search) ? 'search' : 'kv'}?${parameters}`);
  // The cursor after a long key of a database doesn't fit into a URL.
  return read(`${root}/${isPattern(search) ? 'search' : 'list'}`, { method: 'POST', body: parameters });
}

// Shows the page of the last cursor. A node looks at a limited number of keys for each request. So a search goes on
// until the page is full, the keys end, or the user stops it.
async function showKeys() {
  Object.assign(keys, { isStopped: false, turn: keys.turn + 1 });
  const { root, search, turn } = keys;
  const found = { number: 0, cursor: keys.cursors.at(-1), examined: 0, doubt: '' };
  try {
    for (let round = 0; ; round += 1) {
      const answer = succeeded(await askForKeys({ root, search }, found.cursor, PAGE_KEYS - found.number));
      if (turn !== keys.turn) return;
      const page = json(answer);
      if (round === 0) replaceRows($('keys'), page.items.map(rowOfKey));
      else $('keys').append(...page.items.map(rowOfKey));
      markOpenKey();
      found.number += page.items.length;
      found.examined += page.examined ?? 0;
      found.doubt ||= doubtAbout(answer);
      found.cursor = page.cursor;
      if (!page.cursor || !isPattern(search) || found.number >= PAGE_KEYS || keys.isStopped) break;
      $('keys-stop').hidden = false;
      note('keys-note', '', `Searching: ${count(found.number)} of ${count(found.examined)} keys match so far.`);
    }
    keys.next = found.cursor;
    note('keys-note', found.doubt ? 'warn' : '', summaryOfPage(found) + found.doubt);
  } catch (error) {
    if (turn !== keys.turn) return;
    $('keys').replaceChildren();
    keys.next = null;
    note('keys-note', 'bad', error.message);
  }
  showListButtons();
}

function showListButtons() {
  const isFlush = keys.search === '' && dbOf(keys.root) !== null && access.mayFlush && !isRedisOff;
  const hasKeys = $('keys').childElementCount > 0;
  $('keys-stop').hidden = true;
  $('keys-previous').disabled = keys.cursors.length < 2;
  $('keys-next').disabled = !keys.next;
  $('keys-pages').hidden = keys.cursors.length < 2 && !keys.next;
  $('keys-flush').hidden = !hasKeys || !isFlush;
  $('keys-delete').hidden = !hasKeys || !access.mayWrite || isFlush;
  say($('keys-delete'), keys.search ? 'Delete matches…' : 'Delete all…');
}

function summaryOfPage({ number, cursor, examined }) {
  if (keys.isStopped && cursor) return `Stopped after ${count(examined)} keys. Next goes on.`;
  if (cursor || (number > 0 && keys.cursors.length > 1)) return `Page ${keys.cursors.length}.`;
  if (number > 0) return `${counted(number, 'key')}.`;
  if (keys.cursors.length > 1) return 'No further keys.';
  if (isPattern(keys.search))
    return 'No key matches that pattern. In a pattern, \\* \\? and \\[ stand for these characters.';
  return keys.search ? 'No key begins with that.' : 'This key space has no keys.';
}

// Whether a key stands for a `file` or a `folder`; otherwise null.
function fileKindOf(root, key, contentType) {
  const isInTree = root === MAIN_ROOT && typeof key === 'string' && key.startsWith(FILES_PREFIX);
  return isInTree && Object.hasOwn(FILE_TYPES, contentType) ? FILE_TYPES[contentType] : null;
}

function badge(kind) {
  return el('span', { class: `badge ${kind}` }, TYPE_NAMES[kind] ?? kind);
}

function rowOfKey(item) {
  const key = nameOf(item);
  const fileKind = fileKindOf(keys.root, key, item.content_type);
  // The size of a file's key is that of its manifest, which would mislead.
  const size = item.type ? counted(item.length, 'item') : bytes(fileKind ? null : item.size);
  return el(
    'tr',
    {},
    el('td', { class: 'words' }, el('a', { href: addressInList({ key }) }, shownName(key))),
    el('td', {}, badge(item.type ?? fileKind ?? 'string')),
    el('td', { class: 'number' }, size),
    el('td', { class: 'number wide' }, item.expires_in_ms == null ? '' : age(item.expires_in_ms)),
  );
}

function markOpenKey() {
  const open = detail.key === null ? null : addressInList({ key: detail.key });
  for (const link of $('keys').querySelectorAll('a'))
    link.ariaCurrent = link.getAttribute('href') === open ? 'true' : null;
}

// Binary keys aren't counted apart from the others of the main key space.
function showKeyCount() {
  if (keys.root === null) return;
  const db = dbOf(keys.root);
  const { status } = cluster;
  const ofDatabase = status.databases?.find((one) => one.db === db)?.keys ?? (isOutage(status) ? null : 0);
  const number = db === null ? mainKeys?.keys : ofDatabase;
  const isKnown = status.level >= LEVEL_OF_DATABASES && number != null;
  say($('keys-count'), isKnown ? `${count(number)} in ${spaceInWords(keys.root)}` : '');
}

// Goes to the list that the form describes, and reads it anew.
function searchKeys() {
  const [root, match] = [$('keys-space').value, $('keys-prefix').value || null];
  Object.assign(keys, { cursors: [''], isStale: true });
  note('keys-news', '', '');
  go(addressOf('keys', { db: spaceOf(root), match, key: root === keys.root ? detail.key : null }));
}

// The arrow keys move within the list.
function moveInList(event) {
  const row = event.target.closest('tr');
  const next = { ArrowDown: row.nextElementSibling, ArrowUp: row.previousElementSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.querySelector('a').focus();
}

function turnKeysPage(cursors) {
  keys.cursors = cursors;
  keys.next = null;
  $('keys-scroll').scrollTop = 0;
  showKeys();
}

function startKeys() {
  views.set('keys', showKeysView);
  on('keys-space', 'change', searchKeys);
  on('keys-form', 'submit', searchKeys);
  on('keys-next', 'click', () => keys.next && turnKeysPage([...keys.cursors, keys.next]));
  on('keys-previous', 'click', () => keys.cursors.length > 1 && turnKeysPage(keys.cursors.slice(0, -1)));
  on('keys-stop', 'click', () => {
    keys.isStopped = true;
  });
  on('key-new', 'click', () => go(addressInList({ new: 'key' })));
  $('keys').addEventListener('keydown', moveInList);
  addEventListener('hashchange', () => {
    keys.isStale ||= shownView !== 'keys';
  });
  onStatus.push(showKeyCount);
}
