// The table of key spaces, and the number of keys in the chosen one. Each node counts only its own Redis clients, so the page
// adds up what the charts have got from all nodes. Rows are updated in place, to keep the focus.

const MAIN_KEYS_MS = 3000;
const LEVEL_OF_DATABASES = 3;
const MAIN = DATABASES; // stands for the main key space among the numbers of databases

const databaseRows = new Map(); // by number
let mainKeys = null; // the numbers of the main key space, if the node knows them

async function pollMainKeys() {
  if (!document.hidden && cluster.status?.level >= LEVEL_OF_DATABASES) {
    const answer = await ask('/v1/cluster/keys').catch(() => null);
    mainKeys = answer?.status === 200 ? json(answer) : null;
    showDatabases();
  }
  setTimeout(pollMainKeys, cluster.status ? MAIN_KEYS_MS : POLL_HASTY_MS);
}

// The key spaces that have keys or waiting clients, by number. The main one alone needs no table.
function usedSpaces(status) {
  const spaces = new Map((status.databases ?? []).map((database) => [database.db, { ...database, blocked: 0, subscribers: 0 }]));
  const addMain = () => spaces.set(MAIN, { ...mainKeys, blocked: 0, subscribers: 0 });
  for (const { db, location, blocked, subscribers } of load.redisClients) {
    if (db === null && !spaces.has(MAIN)) addMain();
    if (db !== null && !spaces.has(db)) spaces.set(db, { ...location, keys: 0, expiring: 0, bytes: 0, blocked: 0, subscribers: 0 });
    spaces.get(db ?? MAIN).blocked += blocked;
    spaces.get(db ?? MAIN).subscribers += subscribers;
  }
  if (spaces.size > 0 && !spaces.has(MAIN) && mainKeys?.keys > 0) addMain();
  return new Map([...spaces].sort(([one], [other]) => one - other));
}

function showDatabases() {
  const spaces = usedSpaces(cluster.status);
  $('databases-panel').hidden = spaces.size === 0;
  for (const [db, row] of databaseRows) {
    if (!spaces.has(db)) { row.remove(); databaseRows.delete(db); }
  }
  const clients = (number) => (load.samples.length === 0 ? '–' : `${load.unread.length > 0 ? '≥ ' : ''}${count(number)}`);
  const empty = cluster.status.nodes.filter(hasRestarted).map((node) => node.name);
  const holders = (names) => list(names.filter((name) => name && !empty.includes(name)));
  [...spaces].forEach(([db, space], nth) => {
    if (!databaseRows.has(db)) {
      databaseRows.set(db, makeDatabaseRow(db));
      $('databases').insertBefore(databaseRows.get(db), $('databases').children[nth] ?? null);
    }
    const filling = space.learners?.length > 0 ? `; filling ${list(space.learners)}` : '';
    const nodes = db === MAIN ? ['many', `${cluster.status.replicas} of each key`] : [holders([space.primary]), holders(space.in_sync ?? []) + filling];
    const texts = [count(space.keys), count(space.expiring), bytes(space.bytes), clients(space.blocked), clients(space.subscribers), ...nodes];
    texts.forEach((words, column) => say(databaseRows.get(db).cells[column + 1], words));
  });
  say($('databases-note'), load.unread.length > 0 ? `without the clients of ${list(load.unread)}` : '');
  showKeyCount();
}

// Binary keys aren't counted apart from the others of the main key space.
function showKeyCount() {
  const db = dbOf(keys.root);
  const hasDatabases = cluster.status?.level >= LEVEL_OF_DATABASES;
  const number = db === null ? mainKeys?.keys : cluster.status?.databases?.find((one) => one.db === db)?.keys ?? 0;
  say($('keys-count'), hasDatabases && number != null ? `${count(number)} in ${db === null ? 'the main key space' : `database ${db}`}` : '');
}

function makeDatabaseRow(db) {
  const name = db === MAIN ? ['main'] : [el('span', { class: 'wide' }, 'database '), String(db)];
  const button = el('button', { type: 'button', title: 'Show its keys' }, ...name);
  button.addEventListener('click', () => {
    $('keys-space').value = db === MAIN ? '/v1' : rootOf(db);
    $('keys-prefix').value = '';
    firstPage();
    $('keys-space').focus();
  });
  const cells = ['number', 'number wide', 'number', 'number', 'number', '', 'wide'].map((classes) => el('td', { class: classes }));
  return el('tr', {}, el('td', {}, button), ...cells);
}

function startDatabases() {
  onStatus.push(showDatabases);
  onLoad.push(showDatabases);
  pollMainKeys();
}
