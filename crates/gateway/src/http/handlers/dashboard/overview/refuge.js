// If this page's node is gone, the page offers another one, and moves there unless the user would lose something.

const MOVE_AFTER_MS = 5000;
const EVENTS_CARRIED = 30;

function showBanner() {
  const { status, failedSince, from } = cluster;
  const refuge = failedSince !== null && from !== '' ? refugeOf(status) : null;
  $('banner').hidden = refuge === null || cluster.stays;
  if (!refuge || cluster.stays) return;
  $('banner-go').href = urlOf(refuge);
  say($('banner-go'), `Go to ${refuge.name}`);
  const stays = reasonToStay();
  const left = Math.ceil((failedSince + MOVE_AFTER_MS - Date.now()) / 1000);
  const plan = stays
    ? `The page stays here, because ${stays}.`
    : `This page goes to ${refuge.name} in ${Math.max(left, 0)} s.`;
  say($('banner-text'), `${cluster.own} does not answer. This is the state as ${status.node} sees it. ${plan}`);
  if (left <= 0 && !stays && !document.hidden) location.assign(urlOf(refuge));
}

// What the user would lose by a move, or null.
function reasonToStay() {
  if (writes.isInDoubt) return 'the outcome of a write is unknown';
  if (writes.underWay > 0) return 'a write is under way';
  return isEdited() || session.queued !== null ? 'of unsaved changes' : null;
}

// The next node for this page: the leader, or the node that has answered.
function refugeOf(status) {
  const alive = status.nodes.filter((node) => !isDead(node) && node.name !== cluster.own);
  return alive.find((node) => node.name === status.leader) ?? alive.find((node) => node.name === status.node) ?? null;
}

// The other node's page, with the same view and the events so far. The token isn't included, because browsers remember
// addresses.
function urlOf(node) {
  const story = { from: cluster.own, events: cluster.events.slice(-EVENTS_CARRIED) };
  const address = location.hash.startsWith('#/') ? location.hash : addressOf('overview');
  const separator = address.includes('?') ? '&' : '?';
  return `${new URL(node.url).origin}/${address}${separator}story=${encodedName(JSON.stringify(story))}`;
}

// The previous page's events. Anyone can construct such an address, so its texts are shown only as text.
function takeStory() {
  try {
    const story = JSON.parse(currentAddress().text('story'));
    for (const { at, kind, text } of story.events.slice(-EVENTS_CARRIED)) {
      if (Number.isFinite(at) && /^(good|warn|bad|)$/.test(kind) && typeof text === 'string')
        tell(kind, text.slice(0, 300), at);
    }
    tell('', `This page was moved here from ${String(story.from).slice(0, 60)}`);
    history.replaceState(null, '', location.hash.replace(/[?&]story=[^&]*$/, ''));
  } catch {
    // There is none.
  }
}
