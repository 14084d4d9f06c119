// The view of Redis clients and slow commands. Each node knows only its own, so the page asks every node.

const CLIENTS_MS = 3000;
const CLIENT_GROUPS_SHOWN = 100;
const SLOW_COMMANDS_SHOWN = 30;

async function showClientsView() {
  const nodes = cluster.status.nodes.filter((node) => !isDead(node) && !node.outside);
  const answers = await Promise.all(
    nodes.map(async (node) => ({ node: node.name, ...(await askNode(node, '/v1/cluster/clients')) })),
  );
  const unread = answers.filter((answer) => !answer.groups).map((answer) => answer.node);
  const without = unread.length > 0 ? `, without ${list(unread)}` : '';
  showClients(answers, without);
  showSlowLog(answers, without);
}

function startClients() {
  views.set('clients', showClientsView);
  setInterval(() => shownView === 'clients' && access.isKnown && !document.hidden && showClientsView(), CLIENTS_MS);
}

// The entries called `member` in the answers of all nodes, each with the name of its node.
function ofAllNodes(answers, member) {
  return answers.flatMap((answer) => (answer[member] ?? []).map((entry) => ({ ...entry, node: answer.node })));
}

function showClients(answers, without) {
  const groups = ofAllNodes(answers, 'groups').sort((one, other) => other.connections - one.connections);
  $('clients-scroll').hidden = groups.length === 0;
  const connections = sum(answers.map((answer) => answer.connections));
  say($('clients-note'), counted(connections, 'connection') + without);
  showRows(
    $('clients'),
    groups
      .slice(0, CLIENT_GROUPS_SHOWN)
      .map((group) => [
        [group.host, group.name].filter(Boolean).map(shownName).join(' '),
        group.token ?? '–',
        group.library ? shownName(group.library) : '–',
        `${group.node}:${group.port}`,
        group.db === null ? 'main' : titleOf(group.db),
        count(group.connections),
        count(group.blocked),
        count(group.subscribers),
      ]),
  );
}

function showSlowLog(answers, without) {
  const entries = ofAllNodes(answers, 'slow_log').sort((one, other) => other.unix_seconds - one.unix_seconds);
  const isRefused = answers.some((answer) => answer.slow_log === null);
  $('slow-scroll').hidden = entries.length === 0;
  say(
    $('slow-note'),
    isRefused
      ? 'This needs a token with the role admin.'
      : `${entries.length === 0 ? 'none' : 'the newest'} in SLOWLOG${without}`,
  );
  showRows(
    $('slow'),
    entries
      .slice(0, SLOW_COMMANDS_SHOWN)
      .map((entry) => [
        clock(entry.unix_seconds * 1000),
        entry.node,
        shownName(entry.client),
        entry.command,
        micros(entry.micros),
      ]),
  );
}
