// The view of files: the entries of one folder, with upload, download and delete.

const PAGE_ENTRIES = 200;

const folder = {
  path: '', // empty for the root; otherwise it ends with a slash
  next: null,
  turn: 0, // counts the listings, so that a late answer for an earlier one changes nothing
};

// The folder that a path is in, or the path itself if it names a folder.
function folderOf(path) {
  return path.slice(0, path.lastIndexOf('/') + 1);
}

function addressOfFolder(path) {
  return addressOf('files', { path: path || null });
}

function showFilesView(address) {
  const given = address.text('path') ?? folderOf(firstPrefix());
  const path = given === '' || given.endsWith('/') ? given : `${given}/`;
  if (path !== folder.path) {
    $('files').replaceChildren();
    note('files-news', '', '');
    note('files-note', '', 'Reading …');
    // The link that had the focus is gone.
    if (document.activeElement === document.body) $('main').focus();
  }
  folder.path = path;
  const names = path.split('/').slice(0, -1);
  const crumbs = ['Files', ...names].map((name, depth) => {
    const target = names
      .slice(0, depth)
      .map((one) => `${one}/`)
      .join('');
    const isLink = depth < names.length && reaches(target);
    return el('li', {}, isLink ? el('a', { href: addressOfFolder(target) }, shownName(name)) : shownName(name));
  });
  $('files-path').replaceChildren(...crumbs);
  $('files-actions').hidden = !mayChangeFolder();
  return showFolder();
}

function mayChangeFolder() {
  return access.databases === null && mayWrite(folder.path);
}

// Shows the first entries, or adds those after `cursor`.
async function showFolder(cursor = '') {
  folder.turn += 1;
  const { path, turn } = folder;
  try {
    const answer = await read(`${pathOfFile(path)}?${new URLSearchParams({ limit: PAGE_ENTRIES, cursor })}`);
    if (turn !== folder.turn) return;
    const page = answer.status === 404 ? { items: [], cursor: null } : json(succeeded(answer));
    const entries = page.items.map((entry) => rowOfEntry(path + entry.name, entry));
    if (cursor === '') replaceRows($('files'), entries);
    else $('files').append(...entries);
    folder.next = page.cursor;
    note('files-note', doubtAbout(answer) ? 'warn' : '', summaryOfFolder(answer.status === 404) + doubtAbout(answer));
  } catch (error) {
    if (turn !== folder.turn) return;
    $('files').replaceChildren();
    folder.next = null;
    note('files-note', 'bad', error.message);
  }
  $('files-more').hidden = !folder.next;
}

function summaryOfFolder(isMissing) {
  const number = $('files').childElementCount;
  const hint = mayChangeFolder() ? ' Drop files here to upload them.' : '';
  if (number > 0) return `${folder.next ? 'The first ' : ''}${counted(number, 'item')}.${hint}`;
  if (isMissing) return `There is no such folder.${hint}`;
  return (folder.path === '' ? 'There are no files yet.' : 'This folder is empty.') + hint;
}

function rowOfEntry(path, entry) {
  const isFolder = entry.type === 'folder';
  const name = shownName(entry.name);
  const act = (change) => () => attempt('files-news', change);
  const buttons = [];
  if (!isFolder)
    buttons.push(
      rowButton(
        'Download',
        name,
        act(() => download(pathOfFile(path), entry.name)),
      ),
    );
  if (mayWrite(path))
    buttons.push(
      rowButton(
        'Delete',
        name,
        act(() => removeEntry(path, entry)),
      ),
    );
  const modified =
    entry.modified_ms == null
      ? ''
      : new Date(entry.modified_ms).toLocaleString(LOCALE, {
          dateStyle: 'medium',
          timeStyle: 'short',
          hourCycle: 'h23',
        });
  return el(
    'tr',
    {},
    el('td', { class: 'words' }, isFolder ? el('a', { href: addressOfFolder(`${path}/`) }, `${name}/`) : name),
    el('td', { class: 'number' }, isFolder ? '' : bytes(entry.size)),
    el('td', { class: 'number wide' }, modified),
    el('td', { class: 'actions' }, ...buttons),
  );
}

async function removeEntry(path, entry) {
  const isFolder = entry.type === 'folder';
  const words = isFolder
    ? 'Only an empty folder can be deleted.'
    : `It has ${bytes(entry.size)}. This can't be undone.`;
  if (!(await confirmed(`Delete ${shownName(path)}?`, words, 'Delete'))) return;
  const headers = isFolder ? {} : { 'if-match': entry.etag };
  const answer = await write(pathOfFile(isFolder ? `${path}/` : path), { method: 'DELETE', headers });
  await showFolder();
  if (document.activeElement === document.body) $('main').focus();
  if (answer.status === 412) throw new Trouble(`Not deleted: ${shownName(path)} has changed since it was listed.`);
  if (answer.status !== 404) succeeded(answer);
  note('files-news', 'good', `${shownName(path)} is deleted.`);
}

async function createFolder() {
  const { path } = folder;
  const name = await prompted('A new folder', '', 'Create', 'Name');
  if (!name) return;
  const made = `${path}${name.replace(/\/$/, '')}/`;
  succeeded(await write(pathOfFile(made), { method: 'PUT' }));
  go(addressOfFolder(made));
}

function uploadHere(chosen) {
  note('files-news', '', '');
  upload(folder.path, chosen, showFolder);
}

function dropFiles({ dataTransfer }) {
  $('files-view').classList.remove('target');
  if (!mayChangeFolder()) return;
  if ([...dataTransfer.items].some((item) => item.webkitGetAsEntry()?.isDirectory)) {
    return note('files-news', 'warn', 'Drop files, not folders.');
  }
  uploadHere([...dataTransfer.files]);
}

function startFiles() {
  views.set('files', showFilesView);
  on('files-upload', 'click', () => $('files-chooser').click());
  on('files-chooser', 'change', ({ target }) => {
    uploadHere([...target.files]);
    target.value = '';
  });
  on('files-folder', 'click', () => attempt('files-news', createFolder));
  on('files-reload', 'click', () => showFolder());
  on('files-more', 'click', () => showFolder(folder.next));
  on('files-view', 'dragover', () => $('files-view').classList.toggle('target', mayChangeFolder()));
  on('files-view', 'dragleave', () => $('files-view').classList.remove('target'));
  on('files-view', 'drop', dropFiles);
}
