// The cluster's state, which is requested once a second, and its changes as lines of text. If this page's node is gone, the
// page offers another one.

const POLL_MS = 1000;
const POLL_HASTY_MS = 250; // while a failover may be under way
const POLL_HIDDEN_MS = 10000;
const OWN_TIMEOUT_MS = 1500;
const OTHER_TIMEOUT_MS = 1500;
const SILENT_MS = 400;
const SILENT_HEARTBEATS = 5;
const DEAD_MS = 2500;
const MOVE_AFTER_MS = 5000;
const EVENTS_MAX = 200;
const EVENTS_CARRIED = 30;

const cluster = {
  status: null, // the last one, from any node
  from: null, // its origin; '' for this page's own
  urls: new Map(), // every node's URL, by name
  own: null, // the name of this page's node
  failedSince: null, // when this page's node stopped answering
  stays: false, // the user chose to stay although the node is gone
  hastyUntil: 0,
  events: [],
};
const onStatus = []; // functions that are called for each status

// ---------------------------------------------------------------------------------------------------------------- polling

async function pollCluster() {
  const status = await ownStatus() ?? await othersStatus();
  if (status) {
    const before = cluster.status;
    cluster.status = status;
    for (const node of status.nodes) cluster.urls.set(node.name, node.url);
    compare(before, status);
    for (const hear of onStatus) hear(status);
  }
  showVerdict();
  showAdvice();
  showBanner();
  const isHasty = Date.now() < cluster.hastyUntil || cluster.failedSince !== null;
  setTimeout(pollCluster, document.hidden ? POLL_HIDDEN_MS : isHasty ? POLL_HASTY_MS : POLL_MS);
}

async function ownStatus() {
  try {
    const answer = await ask('/v1/cluster', { timeout: OWN_TIMEOUT_MS });
    if (answer.status !== 200) return null;
    if (cluster.failedSince !== null) tell('good', `${cluster.own} answers again`);
    cluster.failedSince = null;
    cluster.stays = false;
    cluster.from = '';
    const status = json(answer);
    cluster.own = status.node;
    return status;
  } catch {
    if (cluster.failedSince === null && cluster.own) {
      cluster.failedSince = Date.now();
      tell('bad', `${cluster.own}, the node of this page, does not answer`);
    }
    return null;
  }
}

// The status from another node: the first answer with a leader, otherwise the first answer.
async function othersStatus() {
  const asked = [...cluster.urls].filter(([name]) => name !== cluster.own).map(async ([, url]) => {
    const answer = await ask('/v1/cluster', { origin: new URL(url).origin, timeout: OTHER_TIMEOUT_MS });
    if (answer.status !== 200) throw new Error('it has no status');
    return { status: json(answer), from: new URL(url).origin };
  });
  const knowing = asked.map(async (one) => {
    const found = await one;
    if (!found.status.leader) throw new Error('it knows no leader');
    return found;
  });
  const first = await Promise.any(knowing).catch(() => Promise.any(asked)).catch(() => null);
  if (!first) return null;
  cluster.from = first.from;
  return first.status;
}

// Whether this page came through a tunnel or a proxy. The other nodes then refuse its requests, if it reaches them at all.
function isTunnelled() {
  const own = cluster.urls.get(cluster.own);
  return own !== undefined && new URL(own).origin !== location.origin;
}

// What `node` answers at `path`, through this page's node unless `isDirect`. Null without an answer.
async function askNode(node, path, isDirect = false) {
  const isOwn = node.name === cluster.own;
  if (cluster.failedSince !== null && (isOwn || !isDirect)) return null;
  const [origin, query] = isOwn ? ['', ''] : isDirect ? [new URL(node.url).origin, ''] : ['', `?node=${encodeURIComponent(node.name)}`];
  const answer = await ask(path + query, { origin, timeout: OTHER_TIMEOUT_MS }).catch(() => null);
  return answer?.status === 200 ? json(answer) : null;
}

// ----------------------------------------------------------------------------------------------------------------- events

// Adds a line. `kind` is good, warn, bad or empty.
function tell(kind, text, at = Date.now()) {
  cluster.events.push({ at, kind, text });
  if (cluster.events.length > EVENTS_MAX) cluster.events.shift();
  const lines = $('events');
  lines.prepend(el('li', {}, el('time', {}, clock(at)), el('span', { class: `dot ${kind}` }), el('span', { class: 'text' }, text)));
  while (lines.childElementCount > EVENTS_MAX) lines.lastChild.remove();
}

// A node counts as dead after a second of silence. But without a leader, news of it may only be late. So the page
// waits until the cluster has removed the node's copies or the silence goes on.
function isDead(node) {
  return node.role === 'dead' && (node.in_sync === 0 || (node.last_heard_ms ?? Infinity) > DEAD_MS);
}

// Whether an empty process waits in the place of a voter. The node's partitions are still those of the process before it.
function hasRestarted(node) {
  return node.voter && node.role === 'starting' && node.last_heard_ms != null;
}

// Whether a node has missed heartbeats. Followers exchange none: they hear of each other by gossip, which is often a second old.
function isSilent(node, status) {
  const isHeardDirectly = !status.leader || [node.name, status.node].includes(status.leader);
  const limit = Math.max(SILENT_MS, SILENT_HEARTBEATS * (status.timing?.heartbeat_ms ?? 0));
  return isHeardDirectly && (node.last_heard_ms ?? 0) > limit;
}

function roleOf(node, status) {
  if (node.role !== 'dead' || isDead(node)) return node.role;
  return isSilent(node, status) ? 'silent' : 'follower';
}

function zonesOf(status) {
  return status.layout?.zones ?? [];
}

// Whether the cluster goes on with all its data if all nodes of the zone fail now.
function canBeLost(zone) {
  return zone.sole_copies === 0 && zone.leaves_majority && !zone.stops_writes;
}

// Reports changes since the last state.
function compare(before, now) {
  if (!before) {
    const leader = now.leader ? `${now.leader} leads in term ${now.term}` : 'no leader is known';
    tell('', `Watching ${now.name}: ${leader}`);
    if (now.nodes.some(isDead)) tell('bad', `${list(now.nodes.filter(isDead).map((node) => node.name))} dead`);
    return;
  }
  compareLeaders(before, now);
  const known = new Map(before.nodes.map((node) => [node.name, node]));
  for (const node of now.nodes) compareNode(known.get(node.name), node, now);
  comparePartitions(before, now);
  if (before.generation !== now.generation) tell('warn', `Forced recovery of the cluster: generation ${now.generation}`);
  const [damage, more] = [before, now].map((status) => status.verification?.differences ?? 0);
  if (more > damage) tell('bad', `${more - damage} damaged records were found, ${now.verification.repairs} repaired so far`);
}

// When the old leader was last seen alive, and how long there was no leader.
let ledAt = null;

function compareLeaders(before, now) {
  if (now.leader && before.leader && now.leader !== before.leader) {
    tell('warn', `Leader ${before.leader} → ${now.leader}, term ${now.term}`);
    cluster.hastyUntil = Date.now() + 5000;
  } else if (!now.leader && before.leader) {
    tell('bad', `No leader: ${before.leader} led until now`);
    ledAt = { name: before.leader, at: Date.now() };
    cluster.hastyUntil = Date.now() + 10000;
  } else if (now.leader && !before.leader) {
    const gap = ledAt ? ` after ${age(Date.now() - ledAt.at)} without one` : '';
    const change = ledAt && ledAt.name !== now.leader ? `Leader ${ledAt.name} → ${now.leader}` : `${now.leader} leads`;
    tell('good', `${change}, term ${now.term}${gap}`);
    ledAt = null;
  } else if (now.term !== before.term && now.leader) {
    tell('', `${now.leader} leads anew, term ${now.term}`);
  }
  if (before.quorum && !now.quorum) tell('bad', 'No quorum: writes are refused');
  if (!before.quorum && now.quorum) tell('good', 'Quorum: writes are accepted again');
}

function compareNode(before, node, status) {
  if (!before) return tell('', `${node.name} was added to the configuration`);
  if (isDead(node) && !isDead(before)) tell('bad', `${node.name} is dead`);
  if (!isDead(node) && isDead(before)) tell('good', `${node.name} is back`);
  if (node.incarnation && before.incarnation && node.incarnation !== before.incarnation) {
    tell('', `${node.name} has restarted empty, and gets its copies`);
  }
  if (node.draining !== before.draining) tell('', node.draining ? `${node.name} is drained` : `${node.name} takes copies again`);
  if (node.voter !== before.voter) tell('', `${node.name} ${node.voter ? 'has a vote again' : 'lost its vote'}`);
  if ((isSilent(node, status) || node.role === 'dead') && !isDead(node)) cluster.hastyUntil = Date.now() + 3000;
}

// The numbers of partitions change for seconds while a cluster heals. So there is one line when a state begins, and one when
// it ends.
function comparePartitions({ partitions: before }, { partitions: now }) {
  if (now.lost > before.lost) tell('bad', `${count(now.lost - before.lost)} partitions are LOST: no copy is left`);
  if (now.unavailable > 0 && before.unavailable === 0) tell('bad', `${count(now.unavailable)} partitions have no primary`);
  if (now.unavailable === 0 && before.unavailable > 0) tell('good', 'Every partition has a primary again');
  if (now.reduced > 0 && before.reduced === 0) tell('warn', `${count(now.reduced)} partitions have fewer copies than they should`);
  if (now.full === now.total && before.full < before.total && now.total > 0) tell('good', 'Every partition has all its copies');
}

// ---------------------------------------------------------------------------------------------------------------- verdict

// The most important problem, in a few words.
function verdict() {
  const { status, failedSince } = cluster;
  if (!status) return isTokenAsked ? ['warn', 'A token is needed'] : ['', 'Connecting …'];
  if (failedSince !== null && cluster.from === '') return ['bad', 'No node answers'];
  if (status.kept?.waiting) {
    const names = status.kept.waits_for;
    return ['bad', `Waiting for ${names.length > 0 ? list(names) : 'an operator'}`];
  }
  if (!status.cluster_id) return ['warn', status.advice ? 'This node has no cluster' : 'Not founded yet: not all nodes are up'];
  if (!status.quorum && status.damage) return ['bad', `No quorum; the survivors lack ${count(status.damage.partitions)} partitions`];
  if (!status.quorum || !status.leader) return ['bad', status.leader ? 'No quorum' : 'No leader'];
  const { lost, unavailable, reduced } = status.partitions;
  if (lost > 0) return ['bad', `${count(lost)} partitions lost`];
  if (unavailable > 0) return ['bad', `${count(unavailable)} partitions without a primary`];
  const dead = status.nodes.filter(isDead).map((node) => node.name);
  if (reduced > 0) {
    const healing = status.healing;
    const left = healing?.seconds_left != null ? `, ${age(healing.seconds_left * 1000)} left` : '';
    return ['warn', healing ? `Healing: ${count(reduced)} partitions${left}` : `${count(reduced)} partitions short of copies`];
  }
  if (dead.length > 0) return ['warn', `${list(dead)} down, no copy missing`];
  const behind = status.journal?.nodes.filter((journal) => journal.trouble).map((journal) => journal.node) ?? [];
  if (behind.length > 0) return ['warn', `The journal of ${list(behind)} falls behind`];
  if (status.layout?.refusals?.length > 0) return ['warn', 'The layout is refused'];
  const needed = zonesOf(status).filter((zone) => !canBeLost(zone)).map((zone) => shownName(zone.name));
  if (needed.length > 0) return ['warn', `${needed.length === 1 ? `Zone ${needed[0]}` : `${needed.length} zones`} can't be lost`];
  const aside = status.kept?.set_aside.map((files) => files.node) ?? [];
  if (aside.length > 0) return ['warn', `Kept files are set aside on ${list(aside)}`];
  const isReady = status.upgrade && status.upgrade.behind.length === 0;
  return ['good', isReady ? 'Healthy; the upgrade can be finished: jumpgate upgrade --finish' : 'Healthy'];
}

// How far the disks are behind, and what the cluster's start may have lost.
function journalFacts(journal) {
  const facts = [];
  const behind = journal?.behind_ms[0];
  if (journal?.nodes.length > 0) facts.push(['On disk', behind == null ? 'not all' : `all but ${Math.ceil(behind / 1000)} s`]);
  const until = journal?.loss_at_start?.complete_until_ms;
  if (journal?.loss_at_start) facts.push(['Restored', until == null ? 'with losses' : `up to ${new Date(until).toLocaleString()}`]);
  return facts;
}

function showVerdict() {
  const [kind, text] = verdict();
  $('verdict').className = `verdict ${kind}`;
  say($('verdict-text'), text);
  const { status } = cluster;
  if (!status) return;
  say($('cluster-name'), status.name);
  document.title = `${kind === 'good' || kind === '' ? '' : '● '}${status.name} · jumpgate`;
  const members = status.nodes.filter((node) => !node.outside);
  const alive = members.filter((node) => !isDead(node) && node.role !== 'starting').length;
  const restarted = members.filter(hasRestarted).length;
  const facts = [
    ['Leader', status.leader ?? 'none'],
    ['Term', count(status.term)],
    ['Nodes', `${alive} of ${members.length}${restarted > 0 ? `, ${restarted} restarted` : ''}`],
    ['Copies', `${status.replicas}, at least ${status.min_copies}`],
    ...journalFacts(status.journal),
    ...(status.backup ? [['Last backup', status.backup.age_ms < 60e3 ? 'just now' : `${age(status.backup.age_ms)} ago`]] : []),
  ];
  const shown = facts.map(([name, value]) => el('div', {}, el('dt', {}, name), el('dd', {}, value)));
  if ($('facts').textContent !== facts.flat().join('')) $('facts').replaceChildren(...shown);
  say($('source'), cluster.failedSince === null ? `as ${status.node} sees it` : `as ${status.node} saw it last; ${cluster.own} is gone`);
}

// The lines of `jumpgate status`. A command at the end of one is selected by a click.
function showAdvice() {
  const lines = cluster.status?.advice ?? [];
  $('advice').hidden = lines.length === 0;
  if ($('advice').textContent === lines.join('')) return;
  $('advice').replaceChildren(...lines.map((line) => {
    const at = line.lastIndexOf(': jumpgate ');
    return at < 0 ? el('p', {}, line) : el('p', {}, line.slice(0, at + 2), el('code', {}, line.slice(at + 2)));
  }));
}

// -------------------------------------------------------------------------------------------------------- this node is gone

function showBanner() {
  const { status, failedSince, from } = cluster;
  const refuge = failedSince !== null && from !== '' ? refugeOf(status) : null;
  $('banner').hidden = refuge === null || cluster.stays;
  if (!refuge || cluster.stays) return;
  $('banner-go').href = urlOf(refuge);
  say($('banner-go'), `Go to ${refuge.name}`);
  const isEditing = isEdited();
  const left = Math.ceil((failedSince + MOVE_AFTER_MS - Date.now()) / 1000);
  const plan = isEditing ? 'The page stays here, because of unsaved changes.' : `This page goes to ${refuge.name} in ${Math.max(left, 0)} s.`;
  say($('banner-text'), `${cluster.own} does not answer. This is the state as ${status.node} sees it. ${plan}`);
  if (left <= 0 && !isEditing && !document.hidden) location.assign(urlOf(refuge));
}

// The next node for this page: the leader, or the node that has answered.
function refugeOf(status) {
  const alive = status.nodes.filter((node) => !isDead(node) && node.name !== cluster.own);
  return alive.find((node) => node.name === status.leader) ?? alive.find((node) => node.name === status.node) ?? null;
}

// The other node's page, with the events so far. The token isn't included, because browsers remember addresses.
function urlOf(node) {
  const story = { from: cluster.own, events: cluster.events.slice(-EVENTS_CARRIED) };
  return `${new URL(node.url).origin}/#${encodeURIComponent(JSON.stringify(story))}`;
}

// The previous page's events. Anyone can construct such an address, so its texts are shown only as text.
function takeStory() {
  try {
    const story = JSON.parse(decodeURIComponent(location.hash.slice(1)));
    for (const { at, kind, text } of story.events.slice(-EVENTS_CARRIED)) {
      if (Number.isFinite(at) && /^(good|warn|bad|)$/.test(kind) && typeof text === 'string') tell(kind, text.slice(0, 300), at);
    }
    tell('', `This page was moved here from ${String(story.from).slice(0, 60)}`);
    history.replaceState(null, '', location.pathname);
  } catch {
    // There is none.
  }
}
