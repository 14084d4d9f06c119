// Deletes many keys, after the user has seen their number.
//
// The keys are listed first, and each is deleted only in the version that was listed. So no key goes that wasn't
// counted. Without a search this is a flush, so files stay.

// The page keeps the listed keys in memory.
const REMOVED_AT_ONCE_MAX = 100000;
const KEYS_NAMED = 5;
const BATCH_OPERATIONS_MAX = 1000;
// Half of what every node takes.
const BATCH_BYTES_MAX = 512 * 1024;

// Runs `act` with the list's buttons disabled, and reads the list again.
async function changeManyKeys(act) {
  const buttons = [$('keys-delete'), $('keys-flush')];
  for (const button of buttons) button.disabled = true;
  await attempt('keys-news', act);
  for (const button of buttons) button.disabled = false;
  keys.cursors = [''];
  showKeys();
  if (detail.key !== null && !isEdited()) readKey();
}

async function removeMatches() {
  const { root, search } = keys;
  const isFlush = !search && dbOf(root) === null;
  // The main key space lists its binary keys under another root, whose batches take all keys.
  const roots = isFlush && root === MAIN_ROOT && reachedRoots().includes(BINARY_ROOT) ? [root, BINARY_ROOT] : [root];
  const items = [];
  let [hasMore, batchRoot] = [false, root];
  for (const listed of roots) {
    const before = items.length;
    hasMore ||= before >= REMOVED_AT_ONCE_MAX || (await listMatches(listed, search, items));
    if (items.length > before) batchRoot = listed;
  }
  note('keys-news', '', isFlush && items.length === 0 ? 'Only files are left. Search for files/ to delete them.' : '');
  if (items.length === 0 || root !== keys.root || search !== keys.search || shownView !== 'keys') return;
  const which = search
    ? `that ${isPattern(search) ? 'match the pattern' : 'begin with'} ${shownName(search)} in`
    : 'of';
  const files = items.filter((item) => fileKindOf(root, item.key, item.content_type) === 'file').length;
  const words = [
    `This deletes the ${hasMore ? `first ${count(items.length)} ` : ''}keys ${which} ${spaceInWords(root)}.`,
    files > 0 ? `That includes ${counted(files, 'file')}.` : '',
    isFlush ? 'Files stay.' : '',
    "It can't be undone.",
  ];
  const action = `Delete ${counted(items.length, 'key')}`;
  const names = items.slice(0, KEYS_NAMED).map((item) => shownName(nameOf(item)));
  const lines = [words.filter(Boolean).join(' '), '', ...names, ...(items.length > KEYS_NAMED ? ['…'] : [])];
  if (!(await confirmed(`${action}?`, lines.join('\n'), action))) return;
  const tally = { deleted: 0, changed: 0 };
  try {
    for (const batch of batchesOfDeletes(items)) {
      await removeBatch(batchRoot, batch, tally);
      note('keys-news', '', `Deleted ${count(tally.deleted)} of ${count(items.length)} keys …`);
    }
  } catch (error) {
    throw new Trouble(`Stopped after ${counted(tally.deleted, 'key')}. ${error.message}`);
  }
  const kept = tally.changed > 0 ? ` Kept ${count(tally.changed)} that had changed meanwhile.` : '';
  note(
    'keys-news',
    kept ? 'warn' : 'good',
    `Deleted ${counted(tally.deleted, 'key')}.${kept}${hasMore ? ' More are left.' : ''}`,
  );
}

// Adds to `items`. Returns whether more are left.
async function listMatches(root, search, items) {
  let cursor = '';
  do {
    note('keys-news', '', `Counting: ${count(items.length)} so far …`);
    const limit = Math.min(10000, REMOVED_AT_ONCE_MAX - items.length);
    const page = json(succeeded(await askForKeys({ root, search }, cursor, limit)));
    items.push(...page.items.filter((item) => search || !fileKindOf(root, item.key, item.content_type)));
    cursor = page.cursor;
  } while (cursor && items.length < REMOVED_AT_ONCE_MAX && search === keys.search);
  return Boolean(cursor);
}

// Yields lists of operations, each as JSON.
function* batchesOfDeletes(items) {
  let [batch, size] = [[], 0];
  for (const { key, key_base64, version } of items) {
    batch.push(JSON.stringify({ op: 'delete', key, key_base64, if_match: version }));
    size += bytesOf(batch.at(-1)).length;
    if (batch.length === BATCH_OPERATIONS_MAX || size > BATCH_BYTES_MAX) {
      yield batch;
      [batch, size] = [[], 0];
    }
  }
  if (batch.length > 0) yield batch;
}

async function removeBatch(root, operations, tally) {
  const request = { method: 'POST', headers: { 'content-type': 'application/json' }, body: `{"ops":[${operations}]}` };
  const { results } = json(succeeded(await write(`${root}/batch`, request)));
  tally.deleted += results.filter(({ status }) => status === 204).length;
  // A key that has expired meanwhile fails its condition too, but has no version.
  tally.changed += results.filter(({ status, version }) => status === 412 && version != null).length;
  const unknown = results.find(({ outcome }) => outcome === 'unknown');
  if (unknown) throw new UnknownOutcome(unknown.detail);
  const failed = results.find(({ status }) => ![204, 404, 412].includes(status));
  if (failed) throw new Trouble(`The node says: ${failed.detail}.`);
}

async function flushDatabase() {
  const { root } = keys;
  if (!(await confirmedFlush(root))) return;
  await runCommand(root, ['FLUSHDB']);
  note('keys-news', 'good', `Flushed ${spaceInWords(root)}.`);
}

function startRemoval() {
  on('keys-delete', 'click', () => changeManyKeys(removeMatches));
  on('keys-flush', 'click', () => changeManyKeys(flushDatabase));
}
