// The longest lists, sorted sets and streams of all databases, and whether they grow.

const QUEUES_MS = 3000;
const QUEUES_SHOWN = 10;
const TREND_MS = 15000; // a trend compares with the oldest length of this time

let queueLengths = new Map(); // by database and key: the recent lengths with their times, the oldest first

async function pollQueues() {
  if (!document.hidden && access.isKnown && cluster.status?.level >= LEVEL_OF_DATABASES) {
    const answer = await ask('/v1/cluster/queues').catch(() => null);
    const queues = answer?.status === 200 ? json(answer).queues : [];
    const at = performance.now();
    const idOf = ({ db, key }) => `${db} ${key}`;
    const recent = (queue) => (queueLengths.get(idOf(queue)) ?? []).filter((known) => at - known.at <= TREND_MS);
    queueLengths = new Map(queues.map((queue) => [idOf(queue), [...recent(queue), { at, length: queue.length }]]));
    // Nodes report a queue for an hour after its last item, for alerts. But its key is gone, as after a flush.
    const shown = queues.filter((queue) => queue.length > 0).slice(0, QUEUES_SHOWN);
    $('queues-scroll').hidden = shown.length === 0;
    const nothing = answer?.status === 200 ? 'no list, sorted set or stream has items' : 'not known now';
    say($('queues-note'), shown.length === 0 ? nothing : 'lists, sorted sets and streams');
    showRows(
      $('queues'),
      shown.map((queue) => [
        { href: addressOfKey(rootOf(queue.db), queue.key), words: shownName(queue.key) },
        titleOf(queue.db),
        TYPE_NAMES[queue.type],
        count(queue.length),
        trendOf(queueLengths.get(idOf(queue))),
      ]),
    );
  }
  setTimeout(pollQueues, access.isKnown ? QUEUES_MS : POLL_HASTY_MS);
}

function trendOf(lengths) {
  if (lengths.length < 2) return '–';
  const [first, last] = [lengths[0], lengths.at(-1)];
  const perSecond = ((last.length - first.length) * 1000) / (last.at - first.at);
  if (perSecond === 0) return 'steady';
  return `${perSecond > 0 ? 'grows' : 'drains'} ${short(Math.abs(perSecond))}/s`;
}
