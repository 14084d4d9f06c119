// Adds, edits and removes the members of hashes, lists, sets and sorted sets.

const memberForm = {
  member: null, // the one that is edited; null for a new one
  kind: null,
  source: null, // from `editable`
  was: '', // the contents of the fields when the form was opened
};

function memberButtons(member) {
  const name = shownBytes(detail.kind === 'hash' ? fieldOf(member) : fromBase64(member.value));
  const remove = () => changeKey((isStillOpen) => removeMember(member, name, isStillOpen));
  return el(
    'span',
    {},
    rowButton('Edit', name, () => openMemberForm(member)),
    rowButton('Remove', name, remove),
  );
}

// What the script needs to recognize a member that was shown.
function shownAs(kind, member) {
  const place = { hash: () => fieldOf(member), list: () => String(member.rank), zset: () => member.score }[kind]?.();
  const hasTwin = member.page.members.filter((one) => one.value === member.value).length > 1 ? 'yes' : null;
  return { kind, action: 'change', place, old: fromBase64(member.value), length: String(member.page.length), hasTwin };
}

function memberFields() {
  return ['member-field', 'member-score', 'member-value'].map((id) => $(id).value).join('\0');
}

function isMemberEdited() {
  return !$('member-form').hidden && memberFields() !== memberForm.was;
}

async function openMemberForm(member) {
  if (detail.isBusy || !(await mayDiscard())) return;
  const { kind } = detail;
  const stored = member ? fromBase64(member.value) : new Uint8Array();
  if (stored.length > EDITED_BYTES_MAX)
    return note('detail-note', 'warn', `${bytes(stored.length)} are too long to edit here.`);
  Object.assign(memberForm, { member, kind, source: editable(stored) });
  const index = member && kind === 'list' ? ` ${member.rank}` : '';
  say($('member-title'), `${member ? 'Edit' : 'Add'} ${MEMBER_NOUNS[kind]}${index}`);
  $('member-field-row').hidden = kind !== 'hash';
  $('member-score-row').hidden = kind !== 'zset';
  $('member-end-row').hidden = kind !== 'list' || member !== null;
  $('member-field').value = member && kind === 'hash' ? shownBytes(fieldOf(member)) : '';
  $('member-field').readOnly = member !== null;
  $('member-end').value = 'end';
  $('member-score').value = member?.score ?? '0';
  $('member-value').value = memberForm.source.text;
  say($('member-remark'), memberForm.source.remark);
  memberForm.was = memberFields();
  $('member-form').hidden = false;
  $(kind === 'hash' && !member ? 'member-field' : 'member-value').focus();
}

// A reload leaves the typed text in the form. The user sees the member's new state in the table, so a save may replace
// that.
function followReloadedMember() {
  const { member, kind } = memberForm;
  if ($('member-form').hidden || member === null) return;
  const identity = (one) => (kind === 'hash' ? encodedName(fieldOf(one)) : one.value);
  const found = viewer.members.filter((one) => identity(one) === identity(member));
  if (found.length === 1) [memberForm.member] = found;
}

function closeMemberForm() {
  $('member-form').hidden = true;
  $('member-add').focus();
}

async function saveMember(isStillOpen) {
  const { member, kind, source } = memberForm;
  const place = kind === 'hash' ? $('member-field').value : $('member-end').value;
  const change = member ? shownAs(kind, member) : { kind, action: 'change', place, length: String(viewer.length) };
  Object.assign(change, { new: source.toBytes($('member-value').value), score: $('member-score').value.trim() });
  note('detail-note', '', 'Saving …');
  try {
    await changeMember(detail.root, detail.key, change);
  } catch (error) {
    // A list would take the same item twice. So the user has to reload before another try.
    if (error instanceof UnknownOutcome && isStillOpen()) {
      $('member-save').disabled = true;
      error.message += ' Reload shows it.';
    }
    throw error;
  }
  if (isStillOpen()) closeMemberForm();
  // An item at the start moves all indices.
  if (isStillOpen() && kind === 'list' && change.place === 'start') viewer.pages = [FIRST_PAGE];
  await showChangedMembers(member ? 'Saved.' : 'Added.', isStillOpen);
}

async function removeMember(member, name, isStillOpen) {
  const { root, key, kind } = detail;
  if (!(await confirmed(`Remove this ${MEMBER_NOUNS[kind]}?`, name, 'Remove'))) return;
  await changeMember(root, key, shownAs(kind, member));
  await showChangedMembers('Removed.', isStillOpen);
  if (isStillOpen()) $('members-scroll').focus();
}

// The change is done, even if the members can't be read afterwards.
async function showChangedMembers(news, isStillOpen) {
  showKeys();
  if (!isStillOpen()) return;
  const trouble = await attempt('detail-note', () => turnMembersPage(viewer.pages));
  if (!isStillOpen()) return;
  if (trouble) note('detail-note', 'warn', `${news} The table is from before that. ${trouble.message}`);
  else note('detail-note', 'good', detail.kind === null ? `${news} The key had no other member, so it is gone.` : news);
}

function startMemberForm() {
  on('member-add', 'click', () => openMemberForm(null));
  on('member-form', 'submit', () => !$('member-save').disabled && changeKey(saveMember));
  on('member-cancel', 'click', closeMemberForm);
}
