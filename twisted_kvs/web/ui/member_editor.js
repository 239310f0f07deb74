// The form that changes one row of a table with Redis commands.

const TRIES_MAX = 5; // to change an element of a list between two writes of other clients

// By kind: the commands, without their key, that read, write, add and remove a row.
const byName = (get, put, remove) => ({ get, put, add: put, remove: ([name]) => [[remove, name]], isNamed: true });
const EDITS = {
  hash: byName("HGET", (row) => [["HSET", ...row]], "HDEL"),
  set: byName("SISMEMBER", (row) => [["SADD", ...row]], "SREM"),
  zset: byName("ZSCORE", ([member, score]) => [["ZADD", score.trim(), member]], "ZREM"),
  list: {
    get: "LINDEX",
    put: (row) => [["LSET", ...row]],
    add: ([, element]) => [["RPUSH", element]],
    // No command removes by index.  LREM finds a unique mark instead, from the nearer end.
    remove: ([index], total, mark = randomId()) => [["LSET", index, mark], ["LREM", index < total / 2 ? 1 : -1, mark]],
  },
  stream: { add: ([, lines]) => [["XADD", "*", ...parseFields(lines)]], remove: ([id]) => [["XDEL", id]] },
};
const FIELDS_HINT = "One field on each line, as in: celsius: 21";

// Returns the names and values of a stream's entry, from lines as the table shows them.
const parseFields = (lines) => lines.trim().split("\n").flatMap((line) => {
  const [, ...pair] = line.match(/^(.*?): (.*)$/s) ?? [];
  if (!pair.length) throw new Refusal(0, "Expected a name, a colon, a space and a value on each line.");
  return pair;
});

// Opens the form.  It has a button for each of the functions `save`, `remove` and `download` that is given.
function openForm(fields, hint, actions) {
  const inputs = fields.map(({ text, isLong, isFixed }) => Object.assign(
    html(isLong ? "textarea" : "input", { autocomplete: "off", autocapitalize: "none", spellcheck: false }),
    { value: text, readOnly: isFixed }));
  $("member-fields").replaceChildren(...fields.map(({ label, isHidden }, index) =>
    html("label", { hidden: isHidden ? "" : null }, label, inputs[index])));
  for (const name of ["save", "remove", "download"]) $(`member-${name}`).hidden = !actions[name];
  say("member-hint", hint);
  say("entry-message", "");
  editing = { key: opened.key, actions, ...watchInputs(inputs) };
  drawEntry();
  (inputs.find((input) => !input.readOnly && !input.value) ?? inputs.at(-1)).focus();
}

// Opens the form for a row of the table; without one, for a new row.
function editMember(row) {
  const { key, table: { kind, total } } = opened;
  const [{ columns }, { put, add, remove, isNamed }] = [TABLES[kind], EDITS[kind]];
  const content = kind === "zset" ? 0 : columns.length - 1;
  const isTooLong = row?.some((cell) => cell.length > LETTERS_SHOWN);
  const isFixed = isTooLong || Boolean(row && !put);
  const seen = row && { key, kind, name: row[0], content: row[1] ?? "" };
  async function save(texts) {
    const next = texts.map(unescapeBytes);
    const isNew = isNamed && next[0] !== row?.[0];
    if (isNew && await readMember({ key, kind, name: next[0] }) !== null) {
      throw new Refusal(412, `This ${TABLES[kind].noun} exists already.`);
    }
    // HSET ends the TTL of a field, so set it again.
    const [ms] = row && kind === "hash" ? await readExpiries(key, [row]) : [];
    const keepTtl = ms > 0 ? [["HPEXPIREAT", ms, "FIELDS", 1, next[0]]] : [];
    // The old name goes last: a key without members would lose its TTL.
    await (row ? changeMember(seen, [...put(next), ...keepTtl, ...(isNew ? remove(row) : [])]) : runWrites(key, add(next)));
    if (!row && !isNamed) position = { to: kind === "stream" ? "+" : Infinity };
  }
  openForm(columns.map((label, index) => ({
    label,
    text: (index === content ? escapeLines : escapeBytes)(row?.[index].slice(0, LETTERS_SHOWN) ?? ""),
    isLong: index === content,
    isFixed: isFixed || (!isNamed && !index),
    isHidden: !row && !isNamed && !index,
  })), isTooLong ? `Too long to edit here: these are the first ${count(LETTERS_SHOWN, "byte")}.`
    : kind === "stream" && !row ? FIELDS_HINT : "\\xHH stands for one byte.", {
    save: !isFixed && save,
    remove: row && (() => (put ? changeMember(seen, remove(row, total)) : runWrites(key, remove(row)))),
    download: row && (() => download(key, arrayOf(row[content]))),
  });
}

// Returns the value, score or element that a row has now; "" for a member of a set, null if it is absent.
async function readMember({ key, kind, name }) {
  const [reply] = await runCommands(key, [[EDITS[kind].get, name]]);
  return kind === "set" ? (reply ? "" : null) : reply?.toString() ?? null;
}

// Runs commands if a row is still as it was seen; other rows may have changed.  Any write to a list
// can move its elements, so there the commands are conditional on the ETag from before the check.
async function changeMember(seen, commands, tries = TRIES_MAX) {
  const { isNamed } = EDITS[seen.kind];
  const [{ etag }] = isNamed ? [{}] : await fetchStates([seen.key]);
  const now = await readMember(seen);
  if (now !== seen.content) {
    if (!isNamed) throw new Refusal(412, "The list has changed: this element is no longer at this index. Cancel, and look again.");
    seen.content = now;
    throw new Refusal(412, `Meanwhile this ${TABLES[seen.kind].noun} ${now === null ? "was removed"
      : `got the value "\u2068${previewBytes(now, PREVIEW_LETTERS)}\u2069"`}. Click again to change it anyway, or cancel.`);
  }
  await runWrites(seen.key, commands, { etag }).catch((error) => {
    if (error.status !== 412) throw error;
    if (tries > 1) return changeMember(seen, commands, tries - 1);
    throw new Refusal(412, "Other clients keep changing this list. Nothing was written; try again.");
  });
}

const submitForm = (name) => act("entry", async () => {
  const form = editing;
  await form.actions[name](form.inputs.map(({ value }) => value));
  if (editing === form) closeEditor();
});

$("add-member").onclick = () => editMember();
$("member-cancel").onclick = $("cancel").onclick;
$("member-remove").onclick = () => confirm(`Remove this from ${editing.key}?`) && submitForm("remove");
$("member-download").onclick = () => editing.actions.download();
$("member").onsubmit = (event) => {
  event.preventDefault();
  if (editing.actions.save) submitForm("save");
};
