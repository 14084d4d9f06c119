// Indents JSON for people. Only the white space between tokens changes. JSON.stringify would round large numbers,
// reorder members with numeric names, and drop those whose name repeats.

const JSON_BYTES_MAX = 1024 * 1024;
// Deeper JSON would be mostly indentation.
const JSON_DEPTH_MAX = 32;
const JSON_TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;

// The indented text, or null if it isn't an object or a list in JSON.
function formattedJson(source) {
  if (source === null || source.length > JSON_BYTES_MAX || !/^\s*[{[]/.test(source)) return null;
  try {
    JSON.parse(source);
  } catch {
    return null;
  }
  const parts = [];
  let depth = 0;
  const newLine = () => `\n${'  '.repeat(depth)}`;
  for (const [token] of source.matchAll(JSON_TOKENS)) {
    if (token === '{' || token === '[') {
      depth += 1;
      if (depth > JSON_DEPTH_MAX) return null;
      parts.push(token, newLine());
    } else if (token === '}' || token === ']') {
      depth -= 1;
      parts.push(newLine(), token);
    } else if (token === ',') {
      parts.push(token, newLine());
    } else {
      parts.push(token === ':' ? ': ' : token);
    }
  }
  return parts.join('');
}

// Longer JSON gets no colours, because each token would be an element.
const COLOURED_JSON_MAX = 64 * 1024;

// The nodes that show indented JSON, with colours for names and strings.
function colouredJson(formatted) {
  if (formatted.length > COLOURED_JSON_MAX) return [formatted];
  const parts = formatted.split(/("[^"\\]*(?:\\.[^"\\]*)*")/);
  return parts.map((part, nth) => {
    if (nth % 2 === 0) return part;
    return el('span', { class: parts[nth + 1].startsWith(':') ? 'name' : 'string' }, part);
  });
}
