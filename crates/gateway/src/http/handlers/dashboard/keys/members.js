// Shows the members of a collection, a page at a time: a hash as a table, a list in its order, a sorted set by score.

const PAGE_MEMBERS = 50;
const FIRST_PAGE = { cursor: '', rank: 0 };

// Each type's columns: the title, the class, and a member's content.
const RANK = ['#', 'number rank', (member) => String(member.rank)];
const COLUMNS = {
  hash: [
    ['Field', 'bytes', (member) => shownBytes(fieldOf(member))],
    ['Value', 'bytes', shownMember],
  ],
  list: [RANK, ['Item', 'bytes', shownMember]],
  set: [['Member', 'bytes', shownMember]],
  zset: [RANK, ['Member', 'bytes', shownMember], ['Score', 'number', (member) => member.score]],
  stream: [
    ['ID', 'bytes', (member) => member.id ?? Object.keys(member)[0]],
    ['Fields', 'bytes', shownOfStream],
  ],
};

const viewer = {
  pages: [], // the cursor and the first rank of each page up to the one that is shown
  next: null,
  members: [], // those that are shown, each with its `rank` and its `page`
  length: 0, // of the whole collection
};

function fieldOf(member) {
  return member.field == null ? fromBase64(member.field_base64) : bytesOf(member.field);
}

function shownBytes(stored) {
  return stored.length === 0 ? '""' : shownName(decoded(stored) ?? stored);
}

// A member as text. JSON, such as a job, unfolds to its indented form, and a long text to all of it.
function shownMember({ value }) {
  const stored = fromBase64(value);
  const text = stored.length > JSON_BYTES_MAX ? null : textOf(stored);
  const formatted = formattedJson(text);
  if (formatted === null && !(text?.length > NAME_SHOWN_MAX || text?.includes('\n'))) return shownBytes(stored);
  const whole = el('pre', { class: 'json' });
  const ontoggle = () => whole.replaceChildren(...(formatted === null ? [text] : colouredJson(formatted)));
  const start = text.trim().slice(0, NAME_SHOWN_MAX * 4);
  return el('details', { ontoggle }, el('summary', {}, shownName(start.replace(/\s*[\r\n]\s*/g, ' ↵ '))), whole);
}

// The fields of an entry, or those of a stream's state, group, consumer or pending entry.
function shownOfStream(member) {
  const pair = (field) => `${shownBytes(fieldOf(field))}: ${shownBytes(fromBase64(field.value))}`;
  if (member.fields) return member.fields.map(pair).join(', ');
  const shown = (value) => shownBytes(value?.base64 == null ? bytesOf(String(value)) : fromBase64(value.base64));
  return Object.entries(Object.values(member)[0])
    .map(([name, value]) => `${name}: ${shown(value)}`)
    .join(', ');
}

function askForMembers(root, key, cursor) {
  const body = `key=${encodedName(key)}&limit=${PAGE_MEMBERS}&cursor=${encodeURIComponent(cursor)}`;
  return read(`${root}/members`, { method: 'POST', body, timeout: LONG_TIMEOUT_MS });
}

// Reads and shows the last one of `pages`. If the collection no longer has that place, it begins again.
async function turnMembersPage(pages) {
  detail.turn += 1;
  const { root, key, turn } = detail;
  const answer = await askForMembers(root, key, pages.at(-1).cursor);
  if (turn !== detail.turn) return;
  if (answer.status === 404 || answer.status === 409) return readKey();
  const page = json(succeeded(answer));
  if (page.members.length === 0 && pages.length > 1) return turnMembersPage(pages.slice(0, -1));
  note('detail-note', 'warn', doubtAbout(answer).trim());
  showMembers(page, pages);
}

function showMembers(page, pages) {
  const { rank } = pages.at(-1);
  const isEditable = page.type !== 'stream' && mayWrite(detail.key);
  const hasButtons = isEditable && !isRedisOff;
  const columns = [...COLUMNS[page.type]];
  if (page.fields_expire_at_ms) columns.push(['Expires', 'number', expiryOfField]);
  if (hasButtons) columns.push(['', 'actions', memberButtons]);
  const members = page.members.map((member, nth) => ({
    ...member,
    rank: rank + nth,
    page,
    endsAt: page.fields_expire_at_ms?.[nth],
  }));
  const next = page.cursor ? { cursor: page.cursor, rank: rank + members.length } : null;
  Object.assign(viewer, { pages, next, members, length: page.length });
  Object.assign(detail, {
    kind: page.type,
    size: counted(page.length, 'item'),
    etag: `"${page.version}"`,
    endsAt: page.expires_in_ms == null ? null : performance.now() + page.expires_in_ms,
  });
  showFacts();
  const cells = (member) => columns.map(([, kind, contentOf]) => el('td', { class: kind }, contentOf(member)));
  $('members-head').replaceChildren(...columns.map(([title, kind]) => el(title ? 'th' : 'td', { class: kind }, title)));
  $('members-rows').replaceChildren(...members.map((member) => el('tr', {}, ...cells(member))));
  $('members-previous').disabled = pages.length < 2;
  $('members-next').disabled = !viewer.next;
  $('members-pages').hidden = pages.length < 2 && !viewer.next;
  say($('members-place'), $('members-pages').hidden ? '' : `Page ${pages.length}.`);
  $('member-save').disabled = false;
  $('member-add').hidden = !hasButtons;
  say($('member-add'), `Add ${MEMBER_NOUNS[page.type] ?? ''}`);
  note('members-off', '', isEditable && isRedisOff ? `Members can't be edited: ${REDIS_OFF}` : '');
  $('members').hidden = false;
}

function expiryOfField({ endsAt }) {
  return endsAt == null ? '' : age(Math.max(0, endsAt - Date.now()));
}

function startMembers() {
  const turn = (pages) =>
    attempt('detail-note', async () => {
      await turnMembersPage(pages);
      $('members-scroll').scrollTop = 0;
    });
  on('members-next', 'click', () => turn([...viewer.pages, viewer.next]));
  on('members-previous', 'click', () => turn(viewer.pages.slice(0, -1)));
}
