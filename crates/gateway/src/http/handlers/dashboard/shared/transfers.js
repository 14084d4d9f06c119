// Uploads and downloads, each with a line of progress that stays in sight in every view.

// Adds the line of a transfer. `end` replaces its bar with a message.
function transferLine(name) {
  const bar = el('progress', { max: 1, value: 0, 'aria-label': name });
  const state = el('span', { class: 'note' }, 'waiting');
  const transfer = { isCancelled: false, request: null };
  const button = rowButton('Cancel', name, () => {
    transfer.isCancelled = true;
    transfer.request?.abort();
  });
  const line = el('li', {}, el('span', { class: 'text' }, name), button, bar, state);
  $('transfers').append(line);
  transfer.advance = ({ loaded, total }) => {
    if (total > 0) bar.value = loaded / total;
    say(state, total > 0 ? `${bytes(loaded)} of ${bytes(total)}` : bytes(loaded));
  };
  transfer.end = (kind, words) => {
    bar.remove();
    state.replaceWith(el('span', { class: `note ${kind}`, role: 'status' }, words));
    button.replaceWith(rowButton('Dismiss', name, () => line.remove()));
    if (kind !== 'bad') setTimeout(() => line.remove(), 5000);
  };
  return transfer;
}

// Sends the request of a transfer, and resolves to it; to null if it breaks off. `fetch` can't tell an upload's
// progress.
function sendTransfer(transfer, method, path, headers = {}, file = null) {
  const request = new XMLHttpRequest();
  transfer.request = request;
  request.open(method, path);
  request.responseType = 'blob';
  if (token()) request.setRequestHeader('authorization', `Bearer ${token()}`);
  for (const [name, value] of Object.entries(headers)) request.setRequestHeader(name, value);
  (file ? request.upload : request).onprogress = transfer.advance;
  return new Promise((resolve) => {
    request.onloadend = () => resolve(request.status === 0 ? null : request);
    request.send(file);
  });
}

async function answerOf(request) {
  return request && { status: request.status, body: await request.response.arrayBuffer() };
}

// Saves what `path` serves. A link lets the browser write straight to the disk, but it can't carry a token.
async function download(path, name) {
  const save = (href) => el('a', { href, download: name }).click();
  if (token() === '') {
    // The browser would keep the reason for a failure to itself.
    const head = await read(path, { method: 'HEAD' });
    if (head.status !== 200) succeeded(await read(path));
    return save(path);
  }
  const transfer = transferLine(shownName(name));
  const request = await sendTransfer(transfer, 'GET', path);
  if (transfer.isCancelled) return transfer.end('', 'Cancelled.');
  if (request === null) return transfer.end('bad', 'The download broke off.');
  if (request.status !== 200) return transfer.end('bad', reason(await answerOf(request)));
  // Without its type, the content can't become a page of this origin.
  const url = URL.createObjectURL(request.response.slice(0, request.response.size, 'application/octet-stream'));
  save(url);
  setTimeout(() => URL.revokeObjectURL(url), LONG_TIMEOUT_MS);
  transfer.end('good', 'Downloaded.');
}

// Uploads files into a folder, one after the other, and calls `onEnded` after each.
async function upload(folder, chosen, onEnded) {
  const queue = chosen.map((file) => ({ file, transfer: transferLine(shownName(file.name)) }));
  writes.underWay += 1;
  for (const { file, transfer } of queue) {
    try {
      const isStored = !transfer.isCancelled && (await uploadOne(folder + file.name, file, transfer));
      transfer.end(isStored ? 'good' : '', isStored ? 'Uploaded.' : 'Cancelled.');
    } catch (error) {
      transfer.end('bad', error.message);
    }
    onEnded();
  }
  writes.underWay -= 1;
}

// Returns whether the file is stored. It replaces only the file that the user has agreed to replace.
async function uploadOne(path, file, transfer) {
  const present = await read(pathOfFile(path), { method: 'HEAD' });
  if (present.url.endsWith('/')) throw new Trouble('A folder has this name.');
  let condition = { 'if-none-match': '*' };
  if (present.status === 200) {
    const size = Number(present.headers.get('content-length'));
    const words = `The stored file has ${bytes(size)}, and yours ${bytes(file.size)}.`;
    if (!(await confirmed(`Replace ${shownName(path)}?`, words, 'Replace'))) return false;
    condition = { 'if-match': present.headers.get('etag') };
  }
  if (transfer.isCancelled) return false;
  let isSent = file.size === 0;
  const { advance } = transfer;
  transfer.advance = (progress) => {
    isSent = progress.loaded === progress.total;
    advance(progress);
  };
  const request = await sendTransfer(transfer, 'PUT', pathOfFile(path), condition, file);
  if (transfer.isCancelled && !isSent) return false;
  const answer = withKnownOutcome(await answerOf(request));
  if (answer.status === 412) throw new Trouble('Not stored: another client has written this file meanwhile.');
  succeeded(answer);
  return true;
}
