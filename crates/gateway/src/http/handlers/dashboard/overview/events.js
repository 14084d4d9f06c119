// The list of events: what has changed between two states of the cluster, as lines of text.

const EVENTS_MAX = 200;

// Adds a line. `kind` is good, warn, bad or empty.
function tell(kind, text, at = Date.now()) {
  cluster.events.push({ at, kind, text });
  if (cluster.events.length > EVENTS_MAX) cluster.events.shift();
  const lines = $('events');
  lines.prepend(
    el('li', {}, el('time', {}, clock(at)), el('span', { class: `dot ${kind}` }), el('span', { class: 'text' }, text)),
  );
  while (lines.childElementCount > EVENTS_MAX) lines.lastChild.remove();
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
  if (before.generation !== now.generation)
    tell('warn', `Forced recovery of the cluster: generation ${now.generation}`);
  const [damage, more] = [before, now].map((status) => status.verification?.differences ?? 0);
  if (more > damage)
    tell('bad', `${more - damage} damaged records were found, ${now.verification.repairs} repaired so far`);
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
  if (node.draining !== before.draining)
    tell('', node.draining ? `${node.name} is drained` : `${node.name} takes copies again`);
  if (node.voter !== before.voter) tell('', `${node.name} ${node.voter ? 'has a vote again' : 'lost its vote'}`);
  if ((isSilent(node, status) || node.role === 'dead') && !isDead(node)) cluster.hastyUntil = Date.now() + 3000;
}

// The numbers of partitions change for seconds while a cluster heals. So there is one line when a state begins, and one
// when it ends.
function comparePartitions({ partitions: before }, { partitions: now }) {
  if (now.lost > before.lost) tell('bad', `${count(now.lost - before.lost)} partitions are LOST: no copy is left`);
  if (now.unavailable > 0 && before.unavailable === 0)
    tell('bad', `${count(now.unavailable)} partitions have no primary`);
  if (now.unavailable === 0 && before.unavailable > 0) tell('good', 'Every partition has a primary again');
  if (now.reduced > 0 && before.reduced === 0)
    tell('warn', `${count(now.reduced)} partitions have fewer copies than they should`);
  if (now.full === now.total && before.full < before.total && now.total > 0)
    tell('good', 'Every partition has all its copies');
}
