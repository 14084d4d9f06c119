// The view of a key space's largest keys, memory by prefix, and busiest keys. Nothing is measured until the user asks.

const USAGE_ROWS = 10;
const PREFIXES_KEPT = 200;
const BUSIEST_FOR = '2s';

let measuredRoot = null;
let measurement = 0; // counts them, so that one that was stopped or replaced ends

async function measureUsage() {
  const own = ++measurement;
  const root = $('usage-space').value;
  measuredRoot = root;
  const prefix = firstPrefix();
  const usage = { keys: 0, bytes: 0, largest: [], prefixes: [], cursor: null };
  const show = (words) => note('usage-note', '', `${counted(usage.keys, 'key')}, ${bytes(usage.bytes)}${words}`);
  const fetched = async (path, options) => {
    const answer = await ask(root + path, options).catch(() => null);
    if (own !== measurement) return null;
    if (answer?.status === 200) return json(answer);
    note('usage-note', 'bad', answer ? reason(answer) : 'The node did not answer.');
    $('usage-stop').hidden = true;
    return null;
  };
  $('usage-stop').hidden = false;
  showUsage(usage);
  showRows($('usage-busiest'), []);
  do {
    const step = await fetched('/usage', {
      method: 'POST',
      body: new URLSearchParams(usage.cursor ? { prefix, cursor: usage.cursor } : { prefix }),
    });
    if (!step) return;
    addUsage(usage, step);
    showUsage(usage);
    show(usage.cursor ? ' so far' : '; counting commands …');
  } while (usage.cursor);
  const busiest = await fetched(`/busiest?for=${BUSIEST_FOR}&prefix=${encodedName(prefix)}`);
  if (!busiest) return;
  showRows(
    $('usage-busiest'),
    busiest.keys.slice(0, USAGE_ROWS).map(({ key, commands }) => [linkToKey(key), short(commands / busiest.seconds)]),
  );
  show(busiest.without.length > 0 ? `; without the clients of ${list(busiest.without)}` : '');
  $('usage-stop').hidden = true;
}

// A prefix that a step lacks gets no further keys, so only the largest of those stay.
function addUsage(usage, step) {
  const bySize = (one, other) => other.bytes - one.bytes;
  const earlier = new Map(usage.prefixes.map((known) => [known.prefix, known]));
  for (const found of step.prefixes) {
    found.keys += earlier.get(found.prefix)?.keys ?? 0;
    found.bytes += earlier.get(found.prefix)?.bytes ?? 0;
    earlier.delete(found.prefix);
  }
  const complete = [...earlier.values()]
    .filter((known) => known.keys > 1)
    .sort(bySize)
    .slice(0, PREFIXES_KEPT);
  Object.assign(usage, {
    keys: usage.keys + step.keys,
    bytes: usage.bytes + step.bytes,
    cursor: step.cursor,
    largest: [...usage.largest, ...step.largest].sort(bySize).slice(0, USAGE_ROWS),
    prefixes: [...step.prefixes, ...complete].sort(bySize),
  });
}

// The node shortens long names, and writes binary ones with escapes. Those lead nowhere.
function linkToKey(name) {
  const isExact = name.length < 256 && !name.includes('\\');
  return isExact ? { href: addressOfKey(measuredRoot, name), words: shownName(name) } : shownName(name);
}

// A file has a length, but no type.
function typeOfLarge({ type, length }) {
  if (type) return `${TYPE_NAMES[type] ?? type} of ${count(length)}`;
  return length === null ? 'string' : 'file';
}

function showUsage(usage) {
  $('usage-tables').hidden = false;
  const share = (size) => `${Math.floor((size * 100) / Math.max(1, usage.bytes))} %`;
  showRows(
    $('usage-largest'),
    usage.largest.map((key) => [linkToKey(key.key), typeOfLarge(key), bytes(key.bytes), share(key.bytes)]),
  );
  // Of several prefixes with the same keys, the longest says most.
  const isRepeated = (one) =>
    usage.prefixes.some((other) => other !== one && other.keys === one.keys && other.prefix.startsWith(one.prefix));
  showRows(
    $('usage-prefixes'),
    usage.prefixes
      .filter((one) => one.keys > 1 && !isRepeated(one))
      .slice(0, USAGE_ROWS)
      .map((one) => [`${shownName(one.prefix)}*`, count(one.keys), bytes(one.bytes), share(one.bytes)]),
  );
}

// Without a key space in the address, the largest database is selected.
function showUsageView(address) {
  const [largest] = [...(cluster.status.databases ?? [])].sort((one, other) => other.bytes - one.bytes);
  const root = address.root ?? (largest ? rootOf(largest.db) : reachedRoots()[0]);
  offerKeySpaces(
    $('usage-space'),
    root,
    reachedRoots().filter((one) => one !== BINARY_ROOT),
  );
  if (root === measuredRoot) return;
  measuredRoot = null;
  measurement += 1;
  $('usage-tables').hidden = true;
  $('usage-stop').hidden = true;
  note('usage-note', '', 'Measuring reads the size of each key, and then counts commands for two seconds.');
}

function startUsage() {
  views.set('usage', showUsageView);
  on('usage-space', 'change', ({ target }) => go(addressOf('usage', { db: spaceOf(target.value) })));
  $('usage-form').addEventListener('submit', (event) => {
    event.preventDefault();
    measureUsage();
  });
  $('usage-stop').addEventListener('click', () => {
    measurement += 1;
    $('usage-stop').hidden = true;
    say($('usage-note'), `Stopped: ${$('usage-note').textContent}`);
  });
}
