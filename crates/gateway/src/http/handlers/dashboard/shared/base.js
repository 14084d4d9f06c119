// Elements, numbers for people, and colours.
// Text from the cluster is always inserted as text nodes, never as markup.

const $ = (id) => document.getElementById(id);

// An element with properties, attributes (names with a dash, role, class) and children.
function el(tag, props = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(props)) {
    if (name === 'class') made.className = value;
    else if (name.includes('-') || name === 'role' || name === 'scope') made.setAttribute(name, value);
    else made[name] = value;
  }
  made.append(...children);
  return made;
}

// Writes only changes, because screen readers read every write aloud.
function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Writes into the note with this id. `kind` is good, warn, bad or empty.
function note(id, kind, words) {
  for (const one of ['good', 'warn', 'bad']) $(id).classList.toggle(one, one === kind);
  say($(id), words);
}

// Handles an event of the element with this id, in place of the browser.
function on(id, type, act) {
  $(id).addEventListener(type, (event) => {
    event.preventDefault();
    act(event);
  });
}

// A small button in a row of a table. Screen readers add `subject`, because each row has such a button.
function rowButton(label, subject, onclick) {
  return el('button', { type: 'button', class: 'quiet', 'aria-label': `${label} ${subject}`, onclick }, label);
}

// Shows rows in a table's body, with the classes of its head. A cell is a text, or a link as `{ href, words }`.
// An unchanged table keeps what the user has selected in it.
function showRows(body, rows) {
  if (body.dataset.shown === JSON.stringify(rows)) return;
  body.dataset.shown = JSON.stringify(rows);
  const heads = body.closest('table').tHead.rows[0].cells;
  const content = (cell) => (cell.href ? el('a', { href: cell.href }, cell.words) : cell);
  const cells = (row) => row.map((cell, nth) => el('td', { class: heads[nth].className }, content(cell)));
  replaceRows(
    body,
    rows.map((row) => el('tr', {}, ...cells(row))),
  );
}

// Replaces the rows of a table's body. If a link or button in it has the focus, its successor gets it.
function replaceRows(body, rows) {
  const identity = (control) => control.href ?? control.ariaLabel;
  const focused = body.contains(document.activeElement) ? identity(document.activeElement) : null;
  body.replaceChildren(...rows);
  if (focused) [...body.querySelectorAll('a, button')].find((control) => identity(control) === focused)?.focus();
}

const LOCALE = 'en';
const whole = new Intl.NumberFormat(LOCALE);

function count(number) {
  return number == null ? '–' : whole.format(Math.round(number));
}

// "1 key", "2 keys".
function counted(number, noun) {
  return `${count(number)} ${noun}${number === 1 ? '' : 's'}`;
}

function short(number) {
  if (number == null || Number.isNaN(number)) return '–';
  if (number >= 1e6) return `${(number / 1e6).toFixed(1)} M`;
  if (number >= 1e4) return `${(number / 1e3).toFixed(0)} k`;
  return number >= 10 || Number.isInteger(number) ? count(number) : number.toFixed(1);
}

function bytes(number) {
  if (number == null) return '–';
  let unit = 0;
  while (number >= 1024 && unit < 4) {
    number /= 1024;
    unit += 1;
  }
  const digits = unit > 0 && number < 10 ? number.toFixed(1) : Math.round(number);
  return `${digits} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][unit]}`;
}

function micros(us) {
  if (us == null) return '–';
  if (us < 1000) return `${Math.round(us)} µs`;
  if (us < 1e6) return `${(us / 1000).toFixed(us < 1e4 ? 1 : 0)} ms`;
  return `${(us / 1e6).toFixed(1)} s`;
}

function millis(ms) {
  return ms == null ? '–' : micros(ms * 1000);
}

function age(ms) {
  if (ms < 60e3) return millis(ms);
  if (ms < 3600e3) return `${Math.round(ms / 60e3)} min`;
  return ms < 48 * 3600e3 ? `${Math.round(ms / 3600e3)} h` : `${Math.round(ms / 86400e3)} days`;
}

const UNIT_MS = { ms: 1, s: 1e3, m: 60e3, min: 60e3, h: 3600e3, d: 86400e3, day: 86400e3, days: 86400e3 };

// The milliseconds of an expiry that the user has typed. A bare number is seconds, and nothing is null: no expiry.
function expiryMs(typed) {
  if (typed.trim() === '') return null;
  const [, number, unit] = /^(\d+(?:\.\d+)?) *([a-z]*)$/.exec(typed.trim()) ?? [];
  const ms = Math.round(number * UNIT_MS[unit || 's']);
  if (!(ms >= 1 && ms <= 36500 * UNIT_MS.d)) throw new Trouble('Write an expiry such as 30s, 15m, 2h or 7d.');
  return ms;
}

function hex(byte) {
  return byte.toString(16).padStart(2, '0');
}

function clock(when) {
  return new Date(when).toLocaleTimeString(LOCALE, { hour12: false });
}

function list(names) {
  return names.length === 0 ? 'no node' : names.join(', ');
}

// ------------------------------------------------------------------------------------------------------------- colours

const darkness = matchMedia('(prefers-color-scheme: dark)');
// Red and orange are left out, because they mean trouble.
const NODE_COLOURS = {
  light: ['#3b6fb6', '#3a9d9b', '#8a68b8', '#86a04a', '#66788f', '#62b0dc', '#3d7d5a', '#4b4a9c'],
  dark: ['#5f93d6', '#4db3b0', '#a486d2', '#9db55f', '#8493a8', '#86c8ec', '#58a07a', '#7472cf'],
};

// The colour of a node, by its slot. Slots after the first few get hues that are far apart, from green to violet.
function colourOf(slot) {
  const colours = NODE_COLOURS[darkness.matches ? 'dark' : 'light'];
  if (slot < colours.length) return colours[slot];
  return `hsl(${80 + (Math.round(slot * 76.4) % 200)} ${darkness.matches ? '38% 60%' : '42% 46%'})`;
}

function themed(name) {
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
}
