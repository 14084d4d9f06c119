// Views and their addresses, such as #/keys?db=1&match=user:*&key=user:7
//
// Links and forms only change the address, and a view shows what the address says. So Back, reloading and bookmarks
// work. Anyone can make up an address, so opening one never changes data.

const views = new Map(); // by name: the function that shows an address
let shownView = null;

// The address of a view. Parameters that are null or undefined are left out.
function addressOf(view, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value != null);
  const query = given.map(([name, value]) => `${name}=${encodedName(value).replaceAll('%2f', '/')}`).join('&');
  return query ? `#/${view}?${query}` : `#/${view}`;
}

function addressOfKey(root, key) {
  return addressOf('keys', { db: spaceOf(root), key });
}

// The parts of the present address. `name` gives a parameter that may be binary; `root` is null without a valid `db`.
function currentAddress() {
  const [, view, query = ''] = /^#\/(\w+)(?:\?(.*))?$/.exec(location.hash) ?? [];
  const pairs = query.split('&').map((pair) => /^([^=]*)=?(.*)$/.exec(pair));
  const parameters = new Map(pairs.map(([, name, value]) => [name, decodedName(value)]));
  const text = (name) => (typeof parameters.get(name) === 'string' ? parameters.get(name) : null);
  const roots = [MAIN_ROOT, BINARY_ROOT, ...Array.from({ length: DATABASES }, (_, db) => rootOf(db))];
  return {
    view: views.has(view) ? view : 'overview',
    root: roots.find((root) => spaceOf(root) === text('db')) ?? null,
    name: (name) => parameters.get(name) ?? null,
    text,
  };
}

function go(address) {
  if (address !== location.hash) history.pushState(null, '', address);
  return showAddress();
}

// Goes to an address that takes the place of the present one in the history.
function goInstead(address) {
  history.replaceState(null, '', address);
  return showAddress();
}

function showAddress() {
  const address = currentAddress();
  const isOtherView = shownView !== null && shownView !== address.view;
  shownView = address.view;
  writes.isInDoubt = false;
  for (const view of views.keys()) {
    $(`${view}-view`).hidden = view !== shownView;
    $(`${view}-tab`).ariaCurrent = view === shownView ? 'page' : null;
  }
  // A tab leads back to where the user has left its view.
  if (location.hash.startsWith(`#/${shownView}`)) $(`${shownView}-tab`).href = location.hash;
  if (isOtherView) {
    scrollTo(0, 0);
    if (!$('tabs').contains(document.activeElement)) $('main').focus({ preventScroll: true });
  }
  showTitle();
  if (access.isKnown && cluster.status) return views.get(shownView)(address);
}

// The tab's title has a dot while the cluster is in trouble.
function showTitle() {
  const mark = ['warn', 'bad'].includes(verdict()[0]) ? '● ' : '';
  const parts = [$(`${shownView}-tab`).textContent, cluster.status?.name, 'jumpgate'];
  document.title = mark + parts.filter(Boolean).join(' · ');
}
