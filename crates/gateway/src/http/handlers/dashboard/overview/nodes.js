// The tables of nodes and of zones. The rows of nodes are updated in place, to keep the focus and the scroll position.

const rows = new Map(); // by name: the row and its cells

function showNodes(status) {
  const body = $('nodes');
  const names = status.nodes.map((node) => node.name);
  for (const [name, row] of rows) {
    if (!names.includes(name)) {
      row.line.remove();
      rows.delete(name);
    }
  }
  status.nodes.forEach((node, slot) => {
    let row = rows.get(node.name);
    if (!row) {
      row = makeRow(node);
      rows.set(node.name, row);
      body.append(row.line);
    }
    fillRow(row, node, slot, status);
  });
}

function makeRow(node) {
  const cells = {};
  const cell = (name, classes = '', ...content) => {
    cells[name] = el('td', { class: classes }, ...content);
    return cells[name];
  };
  const row = {
    cells,
    swatch: el('i', { class: 'swatch' }),
    link: el('a', {}, node.name),
    me: el('span', { class: 'me' }),
  };
  row.zone = el('span', { class: 'zone' });
  row.dot = el('span', { class: 'dot' });
  row.role = el('span', {});
  row.fill = el('i', {});
  row.bar = el('span', { class: 'bar', 'aria-hidden': 'true' }, row.fill);
  row.memory = el('span', {});
  row.line = el(
    'tr',
    {},
    cell('name', '', row.swatch, row.link, row.me, row.zone),
    cell('role', '', el('span', { class: 'role' }, row.dot, row.role)),
    cell('leads', 'number'),
    cell('sync', 'number wide'),
    cell('filling', 'number wide'),
    cell('keys', 'number wide'),
    cell('memory', '', row.bar, row.memory),
    cell('rate', 'number'),
    cell('slow', 'number wide'),
    cell('trip', 'number wide'),
    cell('heard', 'number'),
  );
  return row;
}

function fillRow(row, node, slot, status) {
  const { cells } = row;
  const isMe = node.name === status.node;
  row.swatch.style.background = colourOf(slot);
  // Through a tunnel, the nodes' own addresses lead nowhere.
  if (isTunnelled()) row.link.removeAttribute('href');
  else row.link.href = node.url;
  row.link.title = `The dashboard of ${node.name} at ${node.url}`;
  say(row.me, node.name === cluster.own ? 'here' : '');
  const zone = zonesOf(status).find(({ nodes }) => nodes.includes(node.name));
  say(row.zone, zone ? shownName(zone.name) : '');
  row.zone.title = zone ? `In zone ${row.zone.textContent}` : '';
  row.line.className = isDead(node) ? 'dead' : '';
  cells.role.firstChild.className = `role ${roleOf(node, status)}`;
  const [health, words] = healthOf(node, status);
  row.dot.className = `dot ${health}`;
  const role = node.voter || isDead(node) ? roleOf(node, status) : `${roleOf(node, status)}, no vote`;
  say(row.role, hasRestarted(node) ? 'restarted, empty' : node.draining ? `${role}, drained` : role);
  cells.role.title = words;
  say(cells.leads, count(hasRestarted(node) ? 0 : node.primaries));
  say(cells.sync, count(hasRestarted(node) ? 0 : node.in_sync));
  say(cells.filling, node.learning > 0 ? count(node.learning) : '–');
  say(cells.keys, isDead(node) ? '–' : short(node.keys));
  fillMemory(row, node);
  const now = load.now.get(node.name);
  say(cells.rate, now ? short(now.reads + now.writes + now.forwarded) : '–');
  cells.rate.title = now
    ? `${short(now.reads + now.writes)} of its own clients, ${short(now.forwarded)} from other nodes`
    : '';
  say(cells.slow, now?.p99 ? `${micros(now.p90)}, ${micros(now.p99)}` : '–');
  say(cells.trip, isMe || isDead(node) ? '–' : micros(node.round_trip_us));
  say(cells.heard, isMe ? 'itself' : node.last_heard_ms == null ? 'never' : age(node.last_heard_ms));
}

function fillMemory(row, node) {
  const limit = node.memory_limit_bytes ?? memoryLimits.get(node.name);
  if (node.memory_limit_bytes) memoryLimits.set(node.name, node.memory_limit_bytes);
  const share = isDead(node) || !limit ? 0 : Math.min(1, node.memory_bytes / limit);
  if (node.evicted_keys != null) evictions.set(node.name, node.evicted_keys);
  const evicted = evictions.get(node.name); // null: full memory refuses writes
  row.bar.className = `bar ${share >= 0.95 ? 'bad' : share >= 0.8 && evicted == null ? 'warn' : ''}`;
  row.fill.style.width = `${(share * 100).toFixed(1)}%`;
  say(row.memory, isDead(node) ? '–' : bytes(node.memory_bytes));
  row.cells.memory.title = limit
    ? `of ${bytes(limit)}${evicted == null ? '' : `; ${count(evicted)} values evicted to make room`}`
    : '';
}
const memoryLimits = new Map(); // by node, from its own status
const evictions = new Map(); // the same

function healthOf(node, status) {
  if (isDead(node)) return ['bad', 'It is silent: its process has ended, or it is unreachable'];
  if (node.role === 'starting') return ['warn', 'It knows no cluster yet'];
  if (node.workers_stalled_ms) return ['bad', `Its workers have hung for ${age(node.workers_stalled_ms)}`];
  if (isSilent(node, status)) return ['warn', 'It has been silent for a moment'];
  const lossy = node.peers.filter((peer) => (peer.loss ?? 0) > 0.05);
  if (lossy.length > 0) return ['warn', `It loses datagrams from ${list(lossy.map((peer) => peer.name))}`];
  if (node.learning > 0) return ['warn', `It is being sent copies of ${count(node.learning)} partitions`];
  if (node.role === 'candidate') return ['warn', 'It is a candidate in an election'];
  if (status.verification?.differences > 0 && node.verification?.differences > 0)
    return ['warn', 'Damaged records were found in its copies'];
  return ['good', 'It is healthy'];
}

// An unchanged table keeps what the user has selected in it.
function showZones(status) {
  const zones = zonesOf(status);
  $('zones-panel').hidden = zones.length === 0;
  say($('zones-note'), status.layout?.is_changing ? 'the layout is changing' : '');
  if ($('zones').dataset.shown === JSON.stringify(zones)) return;
  $('zones').dataset.shown = JSON.stringify(zones);
  $('zones').replaceChildren(...zones.map(makeZoneRow));
}

function makeZoneRow(zone) {
  const answer = (isSafe, why) => el('td', { class: isSafe ? '' : 'warn' }, isSafe ? 'yes' : `no: ${why}`);
  const partitions = zone.sole_copies === 1 ? '1 partition is' : `${count(zone.sole_copies)} partitions are`;
  const [kind, word] = canBeLost(zone)
    ? ['good', 'yes']
    : ['warn', zone.stops_writes && zone.leaves_majority ? 'no: writes would stop' : 'no'];
  return el(
    'tr',
    {},
    el('td', {}, shownName(zone.name)),
    el('td', {}, list(zone.nodes)),
    el('td', { class: `state ${kind}` }, el('span', { class: 'dot' }), word),
    answer(zone.sole_copies === 0, `${partitions} only here`),
    answer(zone.leaves_majority, 'the others are no majority'),
  );
}

function startNodes() {
  onStatus.push(showNodes, showZones);
  onLoad.push(() => {
    // Each node reports only its own limit.
    if (cluster.status) showNodes(cluster.status);
  });
}
