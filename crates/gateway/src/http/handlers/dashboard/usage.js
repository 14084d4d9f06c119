// The largest keys of a key space, its memory by prefix, and its busiest keys. Nothing is measured until the user asks.

const USAGE_ROWS = 10;
const PREFIXES_KEPT = 200;
const BUSIEST_FOR = '2s';

let measurement = 0; // counts them, so that one that was stopped or replaced ends

async function measureUsage() {
  const own = ++measurement;
  const root = $('usage-space').value;
  const usage = { keys: 0, bytes: 0, largest: [], prefixes: [], cursor: null };
  const show = (words) => say($('usage-note'), `${count(usage.keys)} keys, ${bytes(usage.bytes)}${words}`);
  const fetched = async (path, options) => {
    const answer = await ask(root + path, options).catch(() => null);
    if (own !== measurement) return null;
    if (answer?.status === 200) return json(answer);
    say($('usage-note'), answer ? reason(answer) : 'The node did not answer.');
    $('usage-stop').hidden = true;
    return null;
  };
  $('usage-stop').hidden = false;
  showUsage(usage);
  showRows($('usage-busiest'), []);
  do {
    const step = await fetched('/usage', { method: 'POST', body: new URLSearchParams(usage.cursor ? { cursor: usage.cursor } : {}) });
    if (!step) return;
    addUsage(usage, step);
    showUsage(usage);
    show(usage.cursor ? ' so far' : '; counting commands …');
  } while (usage.cursor);
  const busiest = await fetched(`/busiest?for=${BUSIEST_FOR}`);
  if (!busiest) return;
  showRows($('usage-busiest'), busiest.keys.slice(0, USAGE_ROWS).map(({ key, commands }) => [shownName(key), short(commands / busiest.seconds)]));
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
  const complete = [...earlier.values()].filter((known) => known.keys > 1).sort(bySize).slice(0, PREFIXES_KEPT);
  Object.assign(usage, {
    keys: usage.keys + step.keys, bytes: usage.bytes + step.bytes, cursor: step.cursor,
    largest: [...usage.largest, ...step.largest].sort(bySize).slice(0, USAGE_ROWS),
    prefixes: [...step.prefixes, ...complete].sort(bySize),
  });
}

function showUsage(usage) {
  $('usage-tables').hidden = false;
  const share = (size) => `${Math.floor((size * 100) / Math.max(1, usage.bytes))} %`;
  showRows($('usage-largest'), usage.largest.map((key) => [
    shownName(key.key), key.type ? `${key.type} of ${count(key.length)}` : 'string', bytes(key.bytes), share(key.bytes),
  ]));
  // Of several prefixes with the same keys, the longest says most.
  const isRepeated = (one) => usage.prefixes.some((other) => other !== one && other.keys === one.keys && other.prefix.startsWith(one.prefix));
  showRows($('usage-prefixes'), usage.prefixes.filter((one) => one.keys > 1 && !isRepeated(one)).slice(0, USAGE_ROWS).map((one) => [
    `${shownName(one.prefix)}*`, count(one.keys), bytes(one.bytes), share(one.bytes),
  ]));
}

// Offers the key spaces that have keys. The largest database is selected until the user chooses.
function offerUsageSpaces(status) {
  const databases = [...status.databases ?? []].sort((one, other) => one.db - other.db);
  const choices = [...databases.map(({ db }) => [rootOf(db), `database ${titleOf(db)}`]), ['/v1', 'main']];
  const select = $('usage-space');
  if (select.dataset.shown === JSON.stringify(choices)) return;
  select.dataset.shown = JSON.stringify(choices);
  const largest = databases.sort((one, other) => other.bytes - one.bytes)[0];
  const chosen = select.dataset.chosen ?? (largest ? rootOf(largest.db) : '/v1');
  select.replaceChildren(...choices.map(([value, words]) => el('option', { value, selected: value === chosen }, words)));
}

function startUsage() {
  onStatus.push(offerUsageSpaces);
  $('usage-space').addEventListener('change', ({ target }) => { target.dataset.chosen = target.value; });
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
