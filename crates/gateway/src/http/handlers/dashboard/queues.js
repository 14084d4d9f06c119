// The longest lists, sorted sets and streams of all databases.

const QUEUES_MS = 3000;
const QUEUES_SHOWN = 10;
const QUEUE_TYPES = { list: 'list', zset: 'sorted set', stream: 'stream' };

async function pollQueues() {
  if (!document.hidden && cluster.status?.level >= LEVEL_OF_DATABASES) {
    const answer = await ask('/v1/cluster/queues').catch(() => null);
    const queues = answer?.status === 200 ? json(answer).queues.slice(0, QUEUES_SHOWN) : [];
    $('queues-panel').hidden = queues.length === 0;
    showRows($('queues'), queues.map(({ db, key, type, length }) => [shownName(key), titleOf(db), QUEUE_TYPES[type] ?? '–', count(length)]));
  }
  setTimeout(pollQueues, cluster.status ? QUEUES_MS : POLL_HASTY_MS);
}
