// The table of key spaces. Each node counts only its own Redis clients, so the page adds up what the charts have got
// from all nodes. Rows are updated in place, to keep the focus.

const MAIN_KEYS_MS = 3000;
const LEVEL_OF_DATABASES = 3;
const MAIN = DATABASES; // stands for the main key space among the numbers of databases

const databaseRows = new Map(); // by number
const countedDatabases = new Set(); // the numbers of those that have had keys since the page was opened
let hasMainHadKeys = false;
let mainKeys = null; // the numbers of the main key space, if the node knows them

async function pollMainKeys() {
  if (!document.hidden && access.isKnown && access.databases === null && cluster.status?.level >= LEVEL_OF_DATABASES) {
    const answer = await ask('/v1/cluster/keys').catch(() => null);
    mainKeys = answer?.status === 200 ? json(answer) : null;
    hasMainHadKeys ||= mainKeys?.keys > 0;
    showDatabases();
  }
  setTimeout(pollMainKeys, access.isKnown ? MAIN_KEYS_MS : POLL_HASTY_MS);
}

// The key spaces that have keys, settings or waiting clients, by number.
function usedSpaces(status) {
  const spaces = new Map(
    (status.databases ?? []).map((database) => [database.db, { ...database, blocked: 0, subscribers: 0 }]),
  );
  for (const db of spaces.keys()) countedDatabases.add(db);
  // A database is missing from the status if it is empty, but also if none of its copies answers.
  const mayBeMissing = isOutage(status);
  // One primary for all databases is no sign that all are used.
  const chosen = status.layout?.primaries?.length < DATABASES ? status.layout.primaries : [];
  const missing = [
    ...[...(status.database_settings ?? []), ...chosen].map(({ db }) => db),
    ...(mayBeMissing ? countedDatabases : []),
  ];
  const counts = mayBeMissing ? { isUnknown: true } : { keys: 0, expiring: 0, bytes: 0 };
  for (const db of missing.filter((one) => !spaces.has(one))) spaces.set(db, { ...counts, blocked: 0, subscribers: 0 });
  const addMain = () => spaces.set(MAIN, { ...mainKeys, blocked: 0, subscribers: 0 });
  for (const { db, location, blocked, subscribers } of load.redisClients) {
    if (db === null && !spaces.has(MAIN)) addMain();
    if (db !== null) spaces.set(db, { ...location, ...(spaces.get(db) ?? { ...counts, blocked: 0, subscribers: 0 }) });
    spaces.get(db ?? MAIN).blocked += blocked;
    spaces.get(db ?? MAIN).subscribers += subscribers;
  }
  if (!spaces.has(MAIN) && (mainKeys ? mainKeys.keys > 0 : hasMainHadKeys)) addMain();
  return new Map([...spaces].sort(([one], [other]) => one - other));
}

// The colour and the words for how a key space serves its clients.
function stateOfSpace(db, space, status) {
  const isGone = (name) => status.nodes.some((node) => node.name === name && (isDead(node) || hasRestarted(node)));
  if (db === MAIN ? status.damage : status.damage?.databases.includes(db)) return ['bad', 'no copy'];
  if (space.isUnknown) return ['bad', 'unknown'];
  if (db === MAIN ? status.partitions.unavailable > 0 : space.in_sync && (!space.primary || isGone(space.primary)))
    return ['bad', 'no primary'];
  if (!status.quorum) return ['bad', 'no quorum'];
  const lacksCopies =
    db === MAIN
      ? status.partitions.reduced > 0
      : space.in_sync?.filter((name) => !isGone(name)).length < status.replicas;
  if (lacksCopies) return ['warn', 'few copies'];
  const settings = settingsOf(db);
  return settings?.limit_bytes && !settings.evicts && space.bytes >= 0.99 * settings.limit_bytes
    ? ['bad', 'full']
    : ['good', 'serves'];
}

function settingsOf(db) {
  return cluster.status.database_settings?.find((settings) => settings.db === db);
}

// A database's number, with its name if it has one.
function titleOf(db) {
  return settingsOf(db)?.name ? `${db} ${settingsOf(db).name}` : String(db);
}

function showDatabases() {
  const spaces = usedSpaces(cluster.status);
  $('databases-empty').hidden = spaces.size > 0;
  $('databases-scroll').hidden = spaces.size === 0;
  say($('databases-empty'), isOutage(cluster.status) ? 'Not known during the outage.' : 'There are no keys yet.');
  for (const [db, row] of databaseRows) {
    if (!spaces.has(db)) {
      row.remove();
      databaseRows.delete(db);
    }
  }
  const clients = (number) =>
    load.samples.length === 0 ? '–' : `${load.unread.length > 0 ? '≥ ' : ''}${count(number)}`;
  const gone = cluster.status.nodes.filter((node) => isDead(node) || hasRestarted(node)).map((node) => node.name);
  const holders = (names) => list(names.filter((name) => name && !gone.includes(name)));
  [...spaces].forEach(([db, space], nth) => {
    if (!databaseRows.has(db)) {
      databaseRows.set(db, makeDatabaseRow(db));
      $('databases').insertBefore(databaseRows.get(db), $('databases').children[nth] ?? null);
    }
    const filling = space.learners?.length > 0 ? `; filling ${list(space.learners)}` : '';
    const ofDatabase = space.in_sync ? [holders([space.primary]), holders(space.in_sync) + filling] : ['–', '–'];
    const nodes =
      db === MAIN && !isOutage(cluster.status) ? ['many', `${cluster.status.replicas} of each key`] : ofDatabase;
    const texts = [
      count(space.keys),
      count(space.expiring),
      bytes(space.bytes),
      clients(space.blocked),
      clients(space.subscribers),
      ...nodes,
    ];
    const { cells } = databaseRows.get(db);
    for (const [column, words] of texts.entries()) say(cells[column + 1].firstChild, words);
    markChosen(cells[6].lastChild, db, space.in_sync ? nodes[0] : null);
    const { name, limit_bytes: limit } = settingsOf(db) ?? {};
    // The contents of files aren't counted.
    say(cells[0].lastChild, db === MAIN ? ' without files' : name ? ` ${name}` : '');
    cells[3].dataset.limit = limit ? ` of ${bytes(limit)}` : '';
    const [kind, state] = stateOfSpace(db, space, cluster.status);
    cells[8].className = `state ${kind}`;
    say(cells[8].lastChild, state);
  });
  say($('databases-note'), load.unread.length > 0 ? `without the clients of ${list(load.unread)}` : '');
}

// Says whether a database's primary is the chosen one. `primary` is null if the status has none, as for an empty
// database.
function markChosen(mark, db, primary) {
  const chosen = cluster.status.layout?.primaries?.find((one) => one.db === db)?.node;
  say(mark, !chosen ? '' : chosen === primary ? ' chosen' : ` ${chosen} is chosen`);
  mark.className = chosen && primary && chosen !== primary ? 'chosen warn' : 'chosen';
}

function makeDatabaseRow(db) {
  const name = db === MAIN ? ['main'] : [el('span', { class: 'wide' }, 'database '), String(db)];
  const link = el(
    'a',
    { href: addressOf('keys', { db: db === MAIN ? 'main' : String(db) }), title: 'Show its keys' },
    ...name,
  );
  const kinds = ['number', 'number wide', 'number', 'number', 'number', '', 'wide wraps'];
  const cells = kinds.map((classes) => el('td', { class: classes }, ''));
  const why = 'The setting "primary" chooses it. After a failover the database returns there.';
  cells[5].append(el('span', { class: 'chosen', title: why }));
  const state = el('td', {}, el('span', { class: 'dot' }), el('span', { class: 'unless-narrow' }));
  return el('tr', {}, el('td', { class: 'wraps' }, link, el('span', { class: 'wide' })), ...cells, state);
}

function startDatabases() {
  onStatus.push(showDatabases);
  onLoad.push(showDatabases);
  pollMainKeys();
}
