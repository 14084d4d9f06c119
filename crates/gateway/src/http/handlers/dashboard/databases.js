// The table of databases that have keys. Rows are updated in place, to keep the focus.

const databaseRows = new Map(); // by number

function showDatabases(status) {
  const databases = status.databases ?? [];
  $('databases-panel').hidden = databases.length === 0;
  for (const [db, row] of databaseRows) {
    if (!databases.some((database) => database.db === db)) { row.remove(); databaseRows.delete(db); }
  }
  databases.forEach((database, nth) => {
    if (!databaseRows.has(database.db)) {
      databaseRows.set(database.db, makeDatabaseRow(database.db));
      $('databases').insertBefore(databaseRows.get(database.db), $('databases').children[nth] ?? null);
    }
    const filling = database.learners.length > 0 ? `; filling ${list(database.learners)}` : '';
    const texts = [count(database.keys), count(database.expiring), bytes(database.bytes), database.primary ?? '–', list(database.in_sync) + filling];
    texts.forEach((words, column) => say(databaseRows.get(database.db).cells[column + 1], words));
  });
}

function makeDatabaseRow(db) {
  const button = el('button', { type: 'button', title: 'Show its keys' }, `database ${db}`);
  button.addEventListener('click', () => {
    $('keys-space').value = rootOf(db);
    $('keys-prefix').value = '';
    firstPage();
    $('keys-space').focus();
  });
  const cells = ['number', 'number wide', 'number', '', ''].map((classes) => el('td', { class: classes }));
  return el('tr', {}, el('td', {}, button), ...cells);
}

function startDatabases() {
  onStatus.push(showDatabases);
}
