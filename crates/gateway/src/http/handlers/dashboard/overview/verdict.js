// The cluster's health in a few words, its main facts, and the advice of `jumpgate status`.

// The most important problem, in a few words.
function verdict() {
  const { status, failedSince } = cluster;
  if (access.isTokenAsked) return ['', 'A token is needed'];
  if (!status) return ['', 'Connecting …'];
  if (failedSince !== null && cluster.from === '') return ['bad', 'No node answers'];
  if (status.rivals) return ['bad', `The nodes are in ${status.rivals.length} clusters`];
  if (status.kept?.waiting) {
    const names = status.kept.waits_for;
    return ['bad', `Waiting for ${names.length > 0 ? list(names) : 'an operator'}`];
  }
  if (!status.cluster_id)
    return ['warn', status.advice ? 'This node has no cluster' : 'Not founded yet: not all nodes are up'];
  if (!status.quorum && status.damage)
    return ['bad', `No quorum; the survivors lack ${count(status.damage.partitions)} partitions`];
  if (!status.quorum || !status.leader) return ['bad', status.leader ? 'No quorum' : 'No leader'];
  const { lost, unavailable, reduced } = status.partitions;
  if (lost > 0) return ['bad', `${count(lost)} partitions lost`];
  if (unavailable > 0) return ['bad', `${count(unavailable)} partitions without a primary`];
  const dead = status.nodes.filter(isDead).map((node) => node.name);
  if (reduced > 0) {
    const healing = status.healing;
    const left = healing?.seconds_left != null ? `, ${age(healing.seconds_left * 1000)} left` : '';
    return [
      'warn',
      healing ? `Healing: ${count(reduced)} partitions${left}` : `${count(reduced)} partitions short of copies`,
    ];
  }
  if (dead.length > 0) return ['warn', `${list(dead)} down, no copy missing`];
  const behind = status.journal?.nodes.filter((journal) => journal.trouble).map((journal) => journal.node) ?? [];
  if (behind.length > 0) return ['warn', `The journal of ${list(behind)} falls behind`];
  if (status.layout?.refusals?.length > 0) return ['warn', 'The layout is refused'];
  const needed = zonesOf(status)
    .filter((zone) => !canBeLost(zone))
    .map((zone) => shownName(zone.name));
  if (needed.length > 0)
    return ['warn', `${needed.length === 1 ? `Zone ${needed[0]}` : `${needed.length} zones`} can't be lost`];
  const aside = status.kept?.set_aside.map((files) => files.node) ?? [];
  if (aside.length > 0) return ['warn', `Kept files are set aside on ${list(aside)}`];
  const isReady = status.upgrade && status.upgrade.behind.length === 0;
  return ['good', isReady ? 'Healthy; the upgrade can be finished: jumpgate upgrade --finish' : 'Healthy'];
}

// How far the disks are behind, and what the cluster's start may have lost.
function journalFacts(journal) {
  const facts = [];
  const behind = journal?.behind_ms[0];
  if (journal?.nodes.length > 0)
    facts.push(['On disk', behind == null ? 'not all' : `all but ${Math.ceil(behind / 1000)} s`]);
  const until = journal?.loss_at_start?.complete_until_ms;
  if (journal?.loss_at_start)
    facts.push(['Restored', until == null ? 'with losses' : `up to ${new Date(until).toLocaleString()}`]);
  return facts;
}

function showVerdict() {
  const [kind, text] = verdict();
  $('verdict').className = `verdict ${kind}`;
  say($('verdict-text'), text);
  const { status } = cluster;
  if (!status) return;
  say($('cluster-name'), status.name);
  showTitle();
  const members = status.nodes.filter((node) => !node.outside);
  const alive = members.filter((node) => !isDead(node) && node.role !== 'starting').length;
  const restarted = members.filter(hasRestarted).length;
  const facts = [
    ['Leader', status.leader ?? 'none'],
    ['Term', count(status.term)],
    ['Nodes', `${alive} of ${members.length}${restarted > 0 ? `, ${restarted} restarted` : ''}`],
    ['Copies', `${status.replicas}, at least ${status.min_copies}`],
    ...journalFacts(status.journal),
    ...(status.backup
      ? [['Last backup', status.backup.age_ms < 60e3 ? 'just now' : `${age(status.backup.age_ms)} ago`]]
      : []),
  ];
  const shown = facts.map(([name, value]) => el('div', {}, el('dt', {}, name), el('dd', {}, value)));
  if ($('facts').textContent !== facts.flat().join('')) $('facts').replaceChildren(...shown);
  const isOld = cluster.failedSince !== null && cluster.from === '';
  say($('source'), `as ${status.node} ${isOld ? 'saw it last' : 'sees it'}`);
}

// The lines of `jumpgate status`. A command at the end of one is selected by a click.
function showAdvice() {
  const lines = cluster.status?.advice ?? [];
  $('advice').hidden = lines.length === 0;
  if ($('advice').textContent === lines.join('')) return;
  $('advice').replaceChildren(
    ...lines.map((line) => {
      const at = line.lastIndexOf(': jumpgate ');
      return at < 0 ? el('p', {}, line) : el('p', {}, line.slice(0, at + 2), el('code', {}, line.slice(at + 2)));
    }),
  );
}
