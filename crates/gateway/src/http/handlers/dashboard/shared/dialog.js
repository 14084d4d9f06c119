// Questions to the user, in a modal dialog. Escape cancels.

// Resolves to whether the user has chosen `action`. Cancel has the focus, so that a stray Enter destroys nothing.
function confirmed(title, words, action) {
  return openDialog(title, words, action, null);
}

// Resolves to the text that the user has typed into a field with this label, or to null.
async function prompted(title, words, action, label) {
  return (await openDialog(title, words, action, label)) ? $('dialog-input').value : null;
}

let answerDialog = null; // settles the open question

function openDialog(title, words, action, label) {
  // A new question takes the place of an open one, which counts as cancelled.
  closeDialog(false);
  say($('dialog-title'), title);
  say($('dialog-text'), words);
  say($('dialog-yes'), action);
  say($('dialog-label'), label ?? '');
  $('dialog-field').hidden = label === null;
  $('dialog-input').value = '';
  $('dialog').showModal();
  $(label === null ? 'dialog-no' : 'dialog-input').focus();
  return new Promise((resolve) => {
    answerDialog = resolve;
  });
}

function closeDialog(isAccepted) {
  $('dialog').close();
  answerDialog?.(isAccepted);
  answerDialog = null;
}

function startDialog() {
  on('dialog-form', 'submit', () => closeDialog(true));
  on('dialog-no', 'click', () => closeDialog(false));
  on('dialog', 'cancel', () => closeDialog(false));
  // After Back, the question would be about something that is no longer shown.
  addEventListener('hashchange', () => closeDialog(false));
}
