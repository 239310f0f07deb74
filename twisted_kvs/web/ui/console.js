// The console: runs Redis commands, and shows their replies as redis-cli does.

const REPLIES_KEPT = 30;
const HISTORY_KEPT = 200;
const SLOTS = 16_384;
const WORD = /\s*(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*)'|([^\s"']\S*))(?=\s|$)/gsy;
const BACKSLASHED = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };
const HELP = `Type a Redis command, such as SET colour blue, INCR visits or SCAN 0.
COMMAND LIST names all commands, and SELECT changes the database.
Quotes join words. The arrow keys recall earlier lines.
Transactions, subscriptions and scripts need redis-cli.`;

const typedLines = []; // the oldest first
let recalled = 0; // the index of the line that the arrow keys have reached

// Returns the raw words of a line.  Only between double quotes does a backslash begin an escape.
function splitWords(line) {
  const found = [...line.matchAll(WORD)];
  if (total(found.map(([text]) => text.length)) < line.length) throw new Refusal(0, "A quote is not closed, or no space follows it.");
  return found.map(([, double, single, plain]) => (double === undefined ? toUtf8(plain ?? single.replaceAll("\\'", "'"))
    : toUtf8(double).replace(/\\(?:x([0-9a-fA-F]{2})|(.))/gs, (_, digits, letter) =>
      (digits ? String.fromCharCode(parseInt(digits, 16)) : BACKSLASHED[letter] ?? letter))));
}

// Parses RESP2, which may be cut off.  A string is raw; any other single reply is { mark, text }.
function parseReply(raw) {
  let at = 0;
  function next() {
    const end = raw.indexOf("\r\n", at) + 1 || raw.length + 1;
    const [mark, text] = [raw[at], raw.slice(at + 1, end - 1)];
    at = end + 1;
    if (!"$*".includes(mark)) return { mark, text };
    if (text === "-1") return { mark: "+", text: "(nil)" };
    if (mark === "$") return raw.slice(at, (at += Number(text) + 2) - 2);
    const items = [];
    while (items.length < Number(text) && at < raw.length) items.push(next());
    return items;
  }
  return next();
}

// Runs a command in a group, or in that of its key.  Returns the reply, and whether it is cut off.
async function askRedis(words, group, mayMove = true) {
  const { reply: encoded, length } = await fetchJson(`/kvs/console${groupCount > 1 ? `?group=${group}` : ""}`, {
    method: "POST",
    limitMs: SLOW_MS,
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ db: Number(place.db), command: words.map((word) => btoa(word)) }),
  });
  const raw = atob(encoded);
  const [, slot] = (mayMove && groupCount > 1 && raw.match(/^-MOVED (\d+) /)) || [];
  return slot ? askRedis(words, Math.floor((slot * groupCount) / SLOTS), false)
    : { reply: parseReply(raw), isCut: raw.length < length };
}

// Returns raw bytes as a word that `splitWords` reads.
const quote = (raw) => `"${raw.split("\\").map((part) => escapeBytes(part)).join("\\\\")
  .replaceAll('"', '\\"')}"`;

function formatReply(reply, indent = "") {
  if (typeof reply === "string") return quote(reply);
  if (!Array.isArray(reply)) return ({ "-": "(error) ", ":": "(integer) " }[reply.mark] ?? "") + escapeBytes(reply.text);
  const width = String(reply.length).length + 2;
  return reply.map((item, index) => `${index + 1}) `.padStart(width) + formatReply(item, indent + " ".repeat(width)))
    .join(`\n${indent}`) || "(empty array)";
}

// Returns what the console shows for a line, and whether that is an error.
async function answerLine(line) {
  const words = splitWords(line);
  const name = words[0].toUpperCase();
  if (name === "HELP" || name === "?") return [HELP];
  if (name === "SELECT") {
    if (words.length !== 2 || !/^(\d|1[0-5])$/.test(words[1])) throw new Refusal(0, `Expected a database from 0 to ${DATABASES - 1}.`);
    if (mustStay()) throw new Refusal(0, "Save or cancel the open form first.");
    location.hash = linkTo({ db: words[1] });
    return ["OK"];
  }
  if (/^FLUSH(ALL|DB)$/.test(name) && !confirm(`Delete all keys of ${name === "FLUSHDB" ? `database ${place.db}` : "all databases"}?`)) {
    return ["Not run."];
  }
  const { reply, isCut } = await askRedis(words, $("group").value || 0);
  const isReport = typeof reply === "string" && ["INFO", "CLIENT", "CLUSTER"].includes(name);
  const text = isReport ? escapeLines(reply.replaceAll("\r\n", "\n")).trimEnd() : formatReply(reply);
  return [text.slice(0, LETTERS_SHOWN) + (isCut || text.length > LETTERS_SHOWN ? "\n... (too long to show here)" : ""), reply.mark === "-"];
}

async function runLine(line) {
  const where = [NODES.length && `node ${viewed()}`, place.db !== "0" && `[${place.db}]`].filter(Boolean).join(" ");
  const [log, reply] = [$("replies"), html("pre", { class: "quiet" }, "...")];
  const entry = html("div", {}, html("pre", { class: "typed" }, `${where}> ${clip(line, LETTERS_SHOWN)}`), reply);
  // A long reply is read from its beginning.
  const scroll = () => log.scrollBy(0, entry.getBoundingClientRect().top - log.getBoundingClientRect().top);
  log.hidden = false;
  log.append(entry);
  if (log.children.length > REPLIES_KEPT) log.firstChild.remove();
  scroll();
  const [text, isError] = await answerLine(line).catch((error) => [explain("console", error), true]);
  Object.assign(reply, { textContent: text, className: isError ? "failed" : "" });
  if (entry === log.lastChild) scroll();
  refresh();
}

// A command without a key concerns one group, as it does for any Redis client.
function drawGroupMenu() {
  $("group").hidden = groupCount === 1;
  if ($("group").length === groupCount) return;
  $("group").replaceChildren(...Array.from({ length: groupCount }, (_, group) => html("option", { value: group }, `Group ${group}`)));
}

$("prompt").onsubmit = (event) => {
  event.preventDefault();
  const line = $("command").value.trim();
  if (!line) return;
  if (line !== typedLines.at(-1) && typedLines.push(line) > HISTORY_KEPT) typedLines.shift();
  recalled = typedLines.length;
  $("command").value = "";
  runLine(line);
};
$("command").onkeydown = (event) => {
  const wanted = recalled + { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (!(wanted >= 0 && wanted <= typedLines.length)) return;
  event.preventDefault();
  recalled = wanted;
  $("command").value = typedLines[recalled] ?? "";
};
