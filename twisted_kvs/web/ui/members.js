// The table of a hash, set, sorted set, list or stream.  A row is a list of raw cells.

const ROWS_SHOWN = 20;
const PAGE_BYTES = 2 ** 20; // The page of a large value is read again after each change.
const CELL_BYTES = 120;
const SCAN_COUNT = 5000, SCANS_MAX = 40; // A search goes through so many names for one page.

// By kind: the columns, the label of the field that finds a row, and the function that reads a page.
// Such a function returns the rows, their total number, and the positions of the pages around them.
const TABLES = {
  hash: { noun: "field", columns: ["Field", "Value"], find: "Contains", read: readMembers },
  set: { noun: "member", columns: ["Member"], find: "Contains", read: readMembers },
  zset: { noun: "member", columns: ["Member", "Score"], find: "Contains", read: readMembers },
  list: { noun: "element", columns: ["Index", "Element"], find: "From index", read: readList },
  stream: { noun: "entry", columns: ["ID", "Fields"], find: "From ID", read: readStream },
};
// The page of the table: it begins at `from`, or ends at `to`.  With neither, the field `find` decides.
let position = {};

const compare = (one, other) => (one < other ? -1 : Number(one > other));
const pagesAround = (start, end, total) => ({
  ...(start > 0 && { First: { from: 0 }, Previous: { to: start } }),
  ...(end < total && { Next: { from: end }, Last: { to: Infinity } }),
});

// Returns the first index of a page, and the one after its last.  Beyond the end it is the last page.
function rangeOf({ from = 0, to }, total, size) {
  if (to === undefined && from < total) return [from, Math.min(from + size, total)];
  const end = Math.min(to ?? total, total);
  return [Math.max(0, end - size), end];
}

// Hashes, sets and sorted sets come whole with the versions of their key, unless they are large.
async function readMembers(state, at, size) {
  const { kind, value, shownAs, length } = state.current;
  if (length !== undefined) {
    const read = shownAs.kind === "zset" && !$("find").value ? readRanks : scanMembers;
    return { ...await read(state, at, size), find: `${TABLES[shownAs.kind].columns[0]} contains` };
  }
  const raw = kind.endsWith("+base64") ? atob : toUtf8;
  const isRanked = shownAs.kind === "zset";
  const score = (row) => (isRanked ? Number(row[1].replace("inf", "Infinity")) : 0);
  const all = Array.isArray(value) ? value.map((member) => [raw(member)])
    : Object.entries(value).map(([name, content]) => [raw(name), (isRanked ? String : raw)(content)]);
  const wanted = unescapeBytes($("find").value);
  const rows = all.filter((row) => row.some((cell) => cell.includes(wanted)))
    .sort((one, other) => compare(score(one), score(other)) || compare(one[0], other[0]));
  if (isRanked && $("descending").checked) rows.reverse();
  const [start, end] = rangeOf(at, rows.length, size);
  return { rows: rows.slice(start, end), total: all.length, pages: pagesAround(start, end, rows.length) };
}

const pairsOf = (words) => words.flatMap((word, index) => (index % 2 ? [[words[index - 1], String(word)]] : []));

async function readRanks({ key }, at, size) {
  const [total] = await runCommands(key, [["ZCARD"]]);
  const [start, end] = rangeOf(at, total, size);
  const [words] = await runCommands(key, [[$("descending").checked ? "ZREVRANGE" : "ZRANGE", start, end - 1, "WITHSCORES"]]);
  return { rows: pairsOf(words), total, pages: pagesAround(start, end, total) };
}

// The page begins `skip` rows after `cursor`.  A scan cannot go back, so a position names the one before it.
async function scanMembers({ key, current: { shownAs: { kind }, length } }, at, size) {
  const wanted = unescapeBytes($("find").value).replace(/[*?[\]\\]/g, "\\$&");
  const options = wanted ? ["MATCH", `*${wanted}*`, "COUNT", SCAN_COUNT] : ["COUNT", size];
  const rows = [];
  let next = { cursor: at.cursor ?? "0", skip: at.skip ?? 0 };
  for (let scans = 0; next && rows.length < size && scans < SCANS_MAX && at === position; scans++) {
    const [[cursor, words]] = await runCommands(key, [[`${kind[0].toUpperCase()}SCAN`, next.cursor, ...options]]);
    const found = kind === "set" ? words.map((member) => [member]) : pairsOf(words);
    const end = next.skip + size - rows.length;
    rows.push(...found.slice(next.skip, end));
    next = end < found.length ? { ...next, skip: end }
      : cursor !== "0" && { cursor, skip: Math.max(0, next.skip - found.length) };
  }
  return { rows, total: length, pages: {
    ...(at.previous && { First: {}, Previous: at.previous }),
    ...(next && { Next: { ...next, previous: at } }),
  } };
}

async function readList({ key }, at, size) {
  const [total] = await runCommands(key, [["LLEN"]]);
  const index = parseInt($("find").value.replaceAll(",", ""), 10) || 0;
  const [start, end] = rangeOf({ from: index < 0 ? Math.max(0, total + index) : index, ...at }, total, size);
  const [elements] = end ? await runCommands(key, [["LRANGE", start, end - 1]]) : [[]];
  return { rows: elements.map((element, offset) => [String(start + offset), element]), total,
    pages: pagesAround(start, end, total) };
}

async function readStream({ key }, { from = $("find").value.match(/\d{1,19}(-\d{1,19})?/)?.[0] ?? "-", to }, size) {
  const [total, [first], [last], entries] = await runCommands(key, [
    ["XLEN"], ["XRANGE", "-", "+", "COUNT", 1], ["XREVRANGE", "+", "-", "COUNT", 1],
    [...(to ? ["XREVRANGE", to, "-"] : ["XRANGE", from, "+"]), "COUNT", size]]);
  // The entries are shown even if the groups are too large for one command.
  const [described] = await runCommands(key, [[["XINFO", "GROUPS"]]])
    .catch((error) => (error.status === 413 ? [null] : Promise.reject(error)));
  const groups = described && described.map((words) => Object.fromEntries(pairsOf(words)));
  const rows = (to ? entries.toReversed() : entries).map(([id, words]) =>
    [id, words.map((word, index) => word + (index % 2 ? "\n" : ": ")).join("").slice(0, -1)]);
  const [start, end] = [rows[0]?.[0], rows.at(-1)?.[0]];
  return { rows, total, groups, pages: {
    ...(start !== first?.[0] && { First: { from: "-" }, Previous: start && { to: `(${start}` } }),
    ...(end !== last?.[0] && { Next: end && { from: `(${end}` }, Last: { to: "+" } }),
  } };
}

// Returns how many rows a page should have, judged by the last page or else by one row.
async function rowsThatFit(state) {
  if (state.current.length === undefined) return ROWS_SHOWN; // The value has come whole.
  const { rows } = (opened?.key === state.key && opened.table) || await readTable(state, 1);
  const bytes = rows.reduce((sum, row) => sum + row.at(-1).length, 0);
  return bytes ? Math.min(ROWS_SHOWN, Math.ceil((PAGE_BYTES * rows.length) / bytes)) : ROWS_SHOWN;
}

// Returns when the fields of some rows expire, in milliseconds; below 0 for a field without a TTL.
async function readExpiries(key, rows) {
  const [times] = await runCommands(key, [["HPEXPIRETIME", "FIELDS", rows.length, ...rows.map(([name]) => name)]]);
  return times;
}

// Reads the wanted page of a key's table; null if its kind has none.
async function readTable(state, size) {
  const [kind, at] = [valueOf(state)?.shownAs.kind, position];
  if (!TABLES[kind]) return null;
  size ??= await rowsThatFit(state);
  try {
    const page = await TABLES[kind].read(state, at, size);
    const mayExpire = kind === "hash" && page.rows.length && (state.current.field_expires || state.current.length);
    return { kind, at, ...page, expiries: mayExpire ? await readExpiries(state.key, page.rows) : [] };
  } catch (error) {
    if (error.status === 413 && size > 1) return readTable(state, 1);
    // The key has just got another kind, or is gone.  After a status below 500 the page would not ask again.
    throw /WRONGTYPE|no such key/.test(error.message) ? new Refusal(0, "") : error;
  }
}

function rewindTable() {
  position = {};
  $("find").value = "";
}

function turnTo(at) {
  position = at;
  run("key", loadKey);
}

// The groups are null if they are too large for one command.
function drawConsumerGroups(groups = []) {
  if (!groups) {
    $("consumer-groups").hidden = false;
    return show($("consumer-groups"), html("caption", {}, "The consumer groups are too large to be shown here"));
  }
  const shown = groups.toSorted((one, other) => other.lag - one.lag).slice(0, ROWS_SHOWN);
  const drawGroup = (group) => html("tr", {},
    html("td", {}, html("bdi", { class: "value" }, previewBytes(group.name, CELL_BYTES) || "(empty)")),
    ...[group.consumers, group.lag, group.pending].map((number) => html("td", {}, Number(number).toLocaleString("en"))));
  $("consumer-groups").hidden = !groups.length;
  show($("consumer-groups"),
    html("caption", {}, count(groups.length, "consumer group") + (shown.length < groups.length ? "; these lag the most" : "")),
    html("thead", {}, html("tr", {}, ...["Group", "Consumers", "Lag", "Pending"].map((title) => html("th", { scope: "col" }, title)))),
    html("tbody", {}, ...shown.map(drawGroup)));
}

function drawTable() {
  drawConsumerGroups(opened?.table?.groups);
  $("members").hidden = !opened?.table;
  $("add-member").hidden = !EDITS[opened?.table?.kind]?.add;
  if (!opened?.table) return show($("rows"));
  const { kind, rows, total, pages, expiries, find = TABLES[kind].find } = opened.table;
  const hasTtls = expiries.some((ms) => ms > 0);
  const { noun } = TABLES[kind], columns = [...TABLES[kind].columns, ...(hasTtls ? ["Expires"] : [])];
  const drawExpiry = (ms) => (hasTtls ? [html("td", { class: "quiet" }, ms > 0 ? timeOf(ms / 1000) : "never")] : []);
  const verb = EDITS[kind].put ? "Edit" : "Open";
  const drawCell = (raw) => html("td", {}, html("bdi", { class: raw ? "value" : "quiet" }, previewBytes(raw, CELL_BYTES) || "(empty)"));
  const drawMember = (row, index) => html("tr", {}, ...row.map(drawCell), ...drawExpiry(expiries[index]), html("td", {}, html("button",
    { value: index, "aria-label": `${verb} ${previewBytes(row[0], NAME_LETTERS)}`, onclick: () => editMember(row) }, verb)));
  say("add-member", `Add ${noun}`);
  say("find-label", find);
  say("total", `${capitalize(nameOfKind(kind))}: ${count(total, noun)}${
    total && !rows.length ? `, none found${pages.Next ? " so far" : ""}` : ""}`);
  $("finder").hidden = total <= ROWS_SHOWN && !$("find").value && $("find") !== document.activeElement;
  // The search in a large value scans it, in no order.
  $("downward").hidden = kind !== "zset" || Boolean(opened.current.length && $("find").value);
  $("rows").className = `of-${kind}`;
  show($("rows"), html("thead", {}, html("tr", {}, ...columns.map((title) => html("th", { scope: "col" }, title)), html("td"))),
    // Clipped rows may look the same as the last ones; their buttons must be replaced anyway.
    html("tbody", { "data-page": JSON.stringify([opened.etag, pages, $("find").value, $("descending").checked]) }, ...rows.map(drawMember)));
  show($("turn"), ...(Object.keys(pages).length ? ["First", "Previous", "Next", "Last"] : []).map((name) => html("button",
    { value: name, disabled: pages[name] ? null : "", onclick: () => turnTo(opened.table.pages[name] ?? position) }, name)));
}

$("find").oninput = $("descending").onchange = () => turnTo({});
