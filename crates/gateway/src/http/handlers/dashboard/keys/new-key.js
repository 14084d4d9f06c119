// The form for a new key: a string, or a collection with its first member. It never replaces a key that exists.

let newKeyWas = ''; // the contents of the fields when the form was opened

function newKeyFields() {
  return ['new-key', 'new-field', 'new-value'].map((id) => $(id).value).join('\0');
}

function isNewKeyEdited() {
  return !$('new-form').hidden && newKeyFields() !== newKeyWas;
}

function openNewKeyForm() {
  $('new-form').reset();
  $('new-key').value = keys.search.split(/[*?[]/)[0];
  newKeyWas = newKeyFields();
  showFieldsOfKind();
  $('new-form').hidden = false;
  $('new-key').focus();
}

function showFieldsOfKind() {
  const kind = $('new-kind').value;
  const isOff = kind !== 'string' && isRedisOff;
  $('new-type-row').hidden = kind !== 'string';
  $('new-field-row').hidden = kind !== 'hash';
  $('new-score-row').hidden = kind !== 'zset';
  say($('new-value-label'), ['string', 'hash'].includes(kind) ? 'Value' : `First ${MEMBER_NOUNS[kind]}`);
  $('new-save').disabled = isOff;
  note('detail-note', 'warn', isOff ? `A ${TYPE_NAMES[kind]} can't be made: ${REDIS_OFF}` : '');
}

async function createKey(isStillOpen) {
  // What is typed is text.
  const root = detail.root === BINARY_ROOT ? MAIN_ROOT : detail.root;
  const [key, kind, value] = [$('new-key').value, $('new-kind').value, bytesOf($('new-value').value)];
  if (key === '') throw new Trouble('A key needs a name.');
  const ms = expiryMs($('new-ttl').value);
  note('detail-note', '', 'Saving …');
  if (kind === 'string') {
    const answer = await putString(root, key, value, $('new-type').value, ms, { 'if-none-match': '*' });
    if (answer.status === 412) throw new Trouble('Not done: this key exists already.');
    succeeded(answer);
  } else {
    const [place, score] = [$('new-field').value, $('new-score').value.trim()];
    await changeMember(root, key, { kind, action: 'create', place, new: value, score, ttl: ms?.toString() });
  }
  note('keys-news', 'good', `${shownName(key)} is created.`);
  showKeys();
  if (!isStillOpen()) return;
  newKeyWas = newKeyFields();
  if (shownView === 'keys') goInstead(addressInList({ db: spaceOf(root), key }));
}

function startNewKey() {
  on('new-kind', 'change', showFieldsOfKind);
  on('new-form', 'submit', () => !$('new-save').disabled && changeKey(createKey));
}
