// The token, and what it allows. The page offers only what the node would permit.

const TOKEN = 'jumpgate-token';

const access = {
  isKnown: false,
  isTokenAsked: false,
  mayWrite: false,
  mayFlush: false,
  databases: null, // the numbers of those that the token reaches; null for all key spaces
  prefixes: [], // as bytes; empty for all keys
};

function token() {
  return sessionStorage.getItem(TOKEN) ?? '';
}

// Called when the node has refused the token. The page drops it, because nodes throttle those who repeat a wrong one.
function askForToken() {
  if (access.isTokenAsked) return;
  Object.assign(access, { isTokenAsked: true, isKnown: false });
  note('token-note', 'bad', token() ? 'The token was refused.' : '');
  sessionStorage.removeItem(TOKEN);
  $('token-form').hidden = false;
  $('main').hidden = true;
  $('token').focus();
}

// Asks what the token allows, unless that is known. Returns whether it has learnt it now.
async function learnAccess() {
  if (access.isKnown) return false;
  const answer = await ask('/v1/limits').catch(() => null);
  if (answer?.status !== 200) return false;
  const limits = json(answer);
  Object.assign(access, {
    isKnown: true,
    isTokenAsked: false,
    mayWrite: limits.may_write,
    mayFlush: limits.may_flush === true,
    databases: limits.databases ?? null,
    prefixes: limits.prefixes_base64.map(fromBase64),
  });
  $('token-form').hidden = true;
  $('main').hidden = false;
  $('sign-out').hidden = token() === '';
  $('read-only').hidden = access.mayWrite;
  $('files-tab').hidden = access.databases !== null;
  return true;
}

// The roots of the key spaces that the token reaches.
function reachedRoots() {
  if (access.databases !== null) return access.databases.map(rootOf);
  return [MAIN_ROOT, ...Array.from({ length: DATABASES }, (_, db) => rootOf(db)), BINARY_ROOT];
}

// Whether the token reaches this key or path, and so all that begin with it.
function reaches(name) {
  const all = bytesOf(name);
  const begins = (prefix) => prefix.every((byte, nth) => all[nth] === byte);
  return access.prefixes.length === 0 || access.prefixes.some(begins);
}

function mayWrite(name) {
  return access.mayWrite && reaches(name);
}

// Where a view begins: a token with prefixes can't list all keys.
function firstPrefix() {
  return access.prefixes.length === 0 ? '' : (decoded(access.prefixes[0]) ?? '');
}

// Fills a <select> with key spaces, and selects `chosen`. Each value is a root.
function offerKeySpaces(select, chosen, roots = reachedRoots()) {
  const label = (root) => {
    if (dbOf(root) !== null) return `database ${titleOf(dbOf(root))}`;
    return { [MAIN_ROOT]: 'main', [BINARY_ROOT]: 'main, binary keys', '': 'all in use' }[root];
  };
  const all = roots.includes(chosen) ? roots : [...roots, chosen];
  const labels = all.map(label);
  if (select.textContent !== labels.join('')) {
    select.replaceChildren(...all.map((value, nth) => el('option', { value }, labels[nth])));
  }
  select.value = chosen;
}

function startAccess() {
  on('token-form', 'submit', () => {
    const typed = $('token').value.trim();
    if (!/^[ -~]+$/.test(typed)) return note('token-note', 'bad', 'A browser can send only tokens in ASCII.');
    sessionStorage.setItem(TOKEN, typed);
    $('token').value = '';
    note('token-note', '', 'Checking …');
    access.isTokenAsked = false;
  });
  on('sign-out', 'click', () => {
    sessionStorage.clear();
    location.reload();
  });
}
