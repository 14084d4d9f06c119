// Changes as they happen, without their values: in their own view, and on the overview.
//
// Each watched key space has a WebSocket. After a lost connection it resumes with the cursor of its last change, so
// nothing is missed.

const FEED_ROWS_MAX = 200;
const FEED_RETRY_MS = [300, 1000, 3000, 5000];
const FEED_DRAW_MS = 200;
const FEED_RATE_MS = 2000;
const FEED_TYPING_MS = 400;
const ALL_IN_USE = '';

const feed = {
  root: null, // or ALL_IN_USE; null until a view has chosen
  prefix: '',
  contains: '',
  watchers: new Map(), // by root
  waiting: [], // changes that aren't drawn yet, the oldest first
  isPaused: false,
  seen: 0, // changes since the rate was last shown
  skipped: 0,
};

// Follows the feed of one key space.
class Watcher {
  constructor(root) {
    Object.assign(this, { root, cursor: '', failures: 0, isLive: false, trouble: '', socket: null });
    this.connect();
  }

  connect() {
    const parameters = new URLSearchParams({ collections: true });
    if (feed.prefix) parameters.set('prefix', feed.prefix);
    if (this.cursor) parameters.set('since', this.cursor);
    const url = `${location.protocol === 'https:' ? 'wss' : 'ws'}://${location.host}${this.root}/feed?${parameters}`;
    try {
      // Browsers can't set headers for a WebSocket, so the token is sent as a subprotocol.
      this.socket = new WebSocket(url, token() ? ['jumpgate.feed', `bearer.${token()}`] : []);
    } catch {
      this.trouble = "A browser can't watch changes with this password, because of its punctuation. Use a token.";
      return;
    }
    this.socket.onmessage = (message) => this.onChange(JSON.parse(message.data));
    this.socket.onclose = (event) => {
      this.isLive = false;
      this.trouble = `Not connected${event.reason ? `: ${event.reason}` : ''}; trying again.`;
      this.retry = setTimeout(() => this.connect(), FEED_RETRY_MS[Math.min(this.failures, FEED_RETRY_MS.length - 1)]);
      this.failures += 1;
    };
  }

  onChange(change) {
    if (change.cursor) this.cursor = change.cursor;
    if (change.type === 'live') {
      Object.assign(this, { failures: 0, isLive: true, trouble: '' });
      return;
    }
    addChange({ type: change.type, root: this.root, key: nameOf(change), at: Date.now() });
    if (change.type === 'gap') {
      // All present keys would follow, which the page doesn't need.
      this.stop();
      this.cursor = '';
      this.connect();
    }
  }

  stop() {
    clearTimeout(this.retry);
    if (this.socket === null) return;
    Object.assign(this.socket, { onmessage: null, onclose: null });
    this.socket.close();
  }
}

function passesFilter(shownKey) {
  return shownKey === '' || shownKey.includes(feed.contains);
}

// Under load the page keeps only the newest changes.
function addChange(change) {
  if (feed.contains && change.key !== null && !passesFilter(shownName(change.key))) return;
  feed.seen += 1;
  feed.waiting.push(change);
  if (feed.waiting.length > FEED_ROWS_MAX) {
    feed.waiting.shift();
    feed.skipped += 1;
  }
}

// Shows the list in the element with this id, and starts over if it is to show other changes.
function watchChanges(placeId, root, prefix, contains) {
  if (!$(placeId).contains($('feed'))) $(placeId).append($('feed-part'));
  if (root !== feed.root || prefix !== feed.prefix) {
    stopWatching();
    $('feed').replaceChildren();
  }
  Object.assign(feed, { root, prefix, contains });
  for (const line of $('feed').children) line.hidden = !passesFilter(line.dataset.key);
  addWatchers();
}

function stopWatching() {
  for (const watcher of feed.watchers.values()) watcher.stop();
  feed.watchers.clear();
  feed.waiting = [];
}

// The main key space and database 0 count as used, because newcomers write there first.
function addWatchers() {
  if (feed.root === null || !access.isKnown || !reaches(feed.prefix)) return;
  const { level, databases = [] } = cluster.status;
  const numbers = level >= LEVEL_OF_DATABASES ? (access.databases ?? [0, ...databases.map(({ db }) => db)]) : [];
  const used = [...(access.databases === null ? [MAIN_ROOT] : []), ...numbers.map(rootOf)];
  for (const root of feed.root === ALL_IN_USE ? used : [feed.root]) {
    if (!feed.watchers.has(root)) feed.watchers.set(root, new Watcher(root));
  }
}

function drawFeed() {
  if (!access.isKnown) stopWatching();
  const lines = $('feed');
  if (lines.offsetParent === null || document.hidden) {
    feed.skipped = 0;
    return;
  }
  // The link that has the keyboard's focus must not be pushed out.
  if (!feed.isPaused && !lines.querySelector('a:focus-visible')) {
    lines.prepend(...feed.waiting.splice(0).reverse().map(lineOfChange));
    while (lines.childElementCount > FEED_ROWS_MAX) lines.lastChild.remove();
  }
  const watchers = [...feed.watchers.values()];
  const trouble = reaches(feed.prefix)
    ? watchers.find((one) => one.trouble)?.trouble
    : 'This token is limited to other prefixes.';
  if (cluster.status?.quorum === false) note('feed-note', 'warn', 'No changes arrive while this node has no quorum.');
  else if (trouble) note('feed-note', 'warn', trouble);
  else if (!watchers.some((one) => one.isLive)) note('feed-note', '', 'Connecting …');
  else if (feed.isPaused) note('feed-note', '', 'Paused.');
  else note('feed-note', '', lines.querySelector('li:not([hidden])') ? '' : 'Writes appear here as they happen.');
}

function lineOfChange({ type, root, key, at }) {
  const words = type === 'flush' ? 'all keys of the database' : 'some changes were missed: they are not kept any more';
  const what = key === null ? words : el('a', { href: addressOfKey(root, key) }, shownName(key));
  const line = el(
    'li',
    {},
    el('time', {}, clock(at)),
    el('span', { class: `kind ${type}` }, type),
    el('span', { class: 'space' }, dbOf(root) === null ? 'main' : `db ${dbOf(root)}`),
    el('span', { class: 'text' }, what),
  );
  line.dataset.key = key === null ? '' : shownName(key);
  line.hidden = !passesFilter(line.dataset.key);
  return line;
}

function showFeedRate() {
  const perSecond = (feed.seen * 1000) / FEED_RATE_MS;
  const words = perSecond > 0 ? `${short(perSecond)}/s${feed.skipped > 0 ? ', the newest' : ''}` : '';
  for (const id of ['feed-rate', 'overview-feed-rate']) say($(id), words);
  Object.assign(feed, { seen: 0, skipped: 0 });
}

function pauseFeed(isPaused) {
  feed.isPaused = isPaused;
  for (const id of ['feed-pause', 'overview-feed-pause']) say($(id), isPaused ? 'Resume' : 'Pause');
}

function showChangesView(address) {
  const [root, prefix, contains] = [
    address.root ?? ALL_IN_USE,
    address.text('prefix') ?? firstPrefix(),
    address.text('contains') ?? '',
  ];
  offerKeySpaces($('feed-space'), root, [ALL_IN_USE, ...reachedRoots()]);
  $('feed-prefix').value = prefix;
  $('feed-filter').value = contains;
  watchChanges('changes-place', root, prefix, contains);
}

function addressOfFeedForm() {
  const root = $('feed-space').value;
  const db = root === ALL_IN_USE ? null : spaceOf(root);
  return addressOf('changes', { db, prefix: $('feed-prefix').value || null, contains: $('feed-filter').value || null });
}

function startChanges() {
  views.set('changes', showChangesView);
  let typing = 0;
  for (const id of ['feed-prefix', 'feed-filter']) {
    on(id, 'input', () => {
      clearTimeout(typing);
      typing = setTimeout(() => shownView === 'changes' && go(addressOfFeedForm()), FEED_TYPING_MS);
    });
  }
  on('feed-space', 'change', () => go(addressOfFeedForm()));
  for (const id of ['feed-pause', 'overview-feed-pause']) on(id, 'click', () => pauseFeed(!feed.isPaused));
  on('feed-clear', 'click', () => $('feed').replaceChildren());
  onStatus.push(addWatchers);
  setInterval(drawFeed, FEED_DRAW_MS);
  setInterval(showFeedRate, FEED_RATE_MS);
}
