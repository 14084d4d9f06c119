// The cluster's state, which is requested once a second: from this page's node, or from another one if that is gone.

const POLL_MS = 1000;
const POLL_HASTY_MS = 250; // while a failover may be under way
const POLL_HIDDEN_MS = 10000;
const OWN_TIMEOUT_MS = 1500;
const OTHER_TIMEOUT_MS = 1500;
const SILENT_MS = 400;
const SILENT_HEARTBEATS = 5;
const DEAD_MS = 2500;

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

// ---------------------------------------------------------------------------------------------------------- polling

async function pollCluster() {
  const status = (await ownStatus()) ?? (await othersStatus());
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
  const asked = [...cluster.urls]
    .filter(([name]) => name !== cluster.own)
    .map(async ([, url]) => {
      const answer = await ask('/v1/cluster', { origin: new URL(url).origin, timeout: OTHER_TIMEOUT_MS });
      if (answer.status !== 200) throw new Error('it has no status');
      return { status: json(answer), from: new URL(url).origin };
    });
  const knowing = asked.map(async (one) => {
    const found = await one;
    if (!found.status.leader) throw new Error('it knows no leader');
    return found;
  });
  const first = await Promise.any(knowing)
    .catch(() => Promise.any(asked))
    .catch(() => null);
  if (!first) return null;
  cluster.from = first.from;
  return first.status;
}

// Whether this page came through a tunnel or a proxy. The other nodes then refuse its requests, if it reaches them at
// all.
function isTunnelled() {
  const own = cluster.urls.get(cluster.own);
  return own !== undefined && new URL(own).origin !== location.origin;
}

// What `node` answers at `path`, through this page's node unless `isDirect`. Null without an answer.
async function askNode(node, path, isDirect = false) {
  const isOwn = node.name === cluster.own;
  if (cluster.failedSince !== null && (isOwn || !isDirect)) return null;
  const [origin, query] = isOwn
    ? ['', '']
    : isDirect
      ? [new URL(node.url).origin, '']
      : ['', `?node=${encodeURIComponent(node.name)}`];
  const answer = await ask(path + query, { origin, timeout: OTHER_TIMEOUT_MS }).catch(() => null);
  return answer?.status === 200 ? json(answer) : null;
}

// ------------------------------------------------------------------------------------------- what the state means

// A node counts as dead after a second of silence. But without a leader, news of it may only be late. So the page
// waits until the cluster has removed the node's copies or the silence goes on.
function isDead(node) {
  return node.role === 'dead' && (node.in_sync === 0 || (node.last_heard_ms ?? Infinity) > DEAD_MS);
}

// Whether an empty process waits in the place of a voter. The node's partitions are still those of the process before
// it.
function hasRestarted(node) {
  return node.voter && node.role === 'starting' && node.last_heard_ms != null;
}

// Whether a node has missed heartbeats. Followers exchange none: they hear of each other by gossip, which is often a
// second old.
function isSilent(node, status) {
  const isHeardDirectly = !status.leader || [node.name, status.node].includes(status.leader);
  const limit = Math.max(SILENT_MS, SILENT_HEARTBEATS * (status.timing?.heartbeat_ms ?? 0));
  return isHeardDirectly && (node.last_heard_ms ?? 0) > limit;
}

function roleOf(node, status) {
  if (node.role !== 'dead' || isDead(node)) return node.role;
  return isSilent(node, status) ? 'silent' : 'follower';
}

// Whether some keys can't be reached.
function isOutage(status) {
  return !status.quorum || status.partitions.unavailable + status.partitions.lost > 0;
}

function zonesOf(status) {
  return status.layout?.zones ?? [];
}

// Whether the cluster goes on with all its data if all nodes of the zone fail now.
function canBeLost(zone) {
  return zone.sole_copies === 0 && zone.leaves_majority && !zone.stops_writes;
}
