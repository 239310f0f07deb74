// One key: its value, and why it won over concurrent ones.

const LETTERS_SHOWN = 100_000; // Browsers need seconds to lay out more.
const VERSIONS_SHOWN = 8;

let followed = null; // in the demo, the key that was changed last: it is shown if none was opened
let opened = null; // the key that is shown, as its node described it; null: not yet

const shownKey = () => place.key ?? followed;

function follow(key) {
  if (!NODES.length || key === followed || editing || $("entry").matches(":hover, :focus-within")) return;
  followed = key;
  if (place.key !== null) return;
  rewindTable();
  run("nodes", loadNodes);
  run("key", loadKey);
}

async function loadKey() {
  const key = shownKey();
  if (key === null || editing) return null;
  if (/^\.\.?$/.test(key)) throw new Refusal(400, "Browsers cannot ask for this key. Use kvs get.");
  // A value can be large.  It is not fetched again if nothing can have changed.
  let state = opened;
  const isSettled = state?.key === key && !state.isStale && state.versions.every(({ heldBy }) => heldBy.length >= (mine?.replicas.length ?? 0));
  const [now] = isSettled ? await fetchStates([key]) : [];
  const isSame = now && (now.etag ?? null) === state.etag && now.expires === valueOf(state)?.expires;
  // An acknowledgement may leave the ETag of a stream as it is.
  const mayAck = state?.table?.groups?.some(({ pending }) => pending > 0);
  if (isSame && !mayAck && (!state.table || state.table.at === position)) return null;
  if (!isSame) state = await fetchVersions(key);
  const table = await readTable(state);
  return () => {
    if (!isSame) session = state.causal_payload;
    opened = { ...state, table };
    drawEntry();
    drawNodes(); // The first lines mention conflicts.
  };
}

async function fetchVersions(key) {
  const path = `/v1/versions/${encodeName(key)}`;
  const answer = await ask(`${path}?${queryOf({})}`, { headers: inSession() });
  const text = await answer.text();
  const state = JSON.parse(text);
  const exact = parseExactly(text);
  await Promise.all(state.versions.map(async (version, index) => {
    version.shownAs = describeValue(exact.versions[index]);
    const { write } = await fetchJson(`${path}?${queryOf({ dot: version.dot })}`);
    version.heldBy = write.held_by.map(Number);
  }));
  // What the key shows: the winning version, or for a CRDT the merged value.
  const current = state.merged ? { ...state.merged, shownAs: describeValue(exact.merged) } : state.versions[0];
  if (current?.shownAs.isHyperLogLog) {
    // Other bytes may begin like a HyperLogLog.
    [current.estimate] = await runCommands(key, [["PFCOUNT"]]).catch(() => []);
  }
  return { key, current, isStale: isStale(answer), ...state };
}

// Shows the key that the address names, unless the editor has text that would be lost.
function openKey() {
  const hadFocus = $("entry").contains(document.activeElement);
  opened = null;
  rewindTable();
  say("entry-message", "");
  if (place.key === null ? isDirty() : mustStay()) return;
  editing = null;
  drawEntry();
  if (place.key !== null) $("entry-title").focus();
  else if (hadFocus) ($("keys").querySelector("[aria-current]") ?? $("prefix")).focus();
}

function drawEntry() {
  const versions = (opened?.versions ?? []).slice(0, VERSIONS_SHOWN);
  const first = opened?.current;
  const others = opened?.merged ? [] : versions.slice(1);
  const name = editing ? editing.key : opened?.key ?? shownKey();
  $("entry").hidden = !editing && name === null;
  $("close").hidden = place.key === null;
  $("editor").hidden = !editing || Boolean(editing.actions);
  $("member").hidden = !editing?.actions;
  $("key-field").hidden = editing?.key !== null;
  $("new-key").required = editing?.key === null && place.db === "0";
  $("db").disabled = Boolean(editing);
  $("view").hidden = $("versions").hidden = Boolean(editing) || !opened;
  show($("entry-title"), name === null ? "New key" : html("bdi", {}, name || "(empty)"));
  const text = opened?.table ? "" : !first ? (opened?.isStale ? "This node has no value, but it may lack one." : "There is no value.")
    : first.estimate === undefined ? first.shownAs.text : `A HyperLogLog of about ${count(first.estimate, "element")}`;
  const isLong = text.length > LETTERS_SHOWN;
  const indented = !isLong && first?.shownAs.kind === "text" && indentJson(text);
  say("value", (indented || text).slice(0, LETTERS_SHOWN));
  $("value").hidden = Boolean(opened?.table);
  show($("picture"), ...(first?.shownAs.picture ? [html("img", { src: first.shownAs.picture, alt: "The value as a picture" })] : []));
  drawTable();
  say("about", !first ? "" : (opened.isStale ? "Some writes are still missing here. " : "") + (isLong ? `Too long to edit here: these are the first ${
    count(LETTERS_SHOWN, "character")} of ${text.length.toLocaleString("en")}. ` : "") +
    (first.shownAs.kind === "bytes" ? `${first.shownAs.name}. ` : "") +
    (indented ? "Text with JSON, shown indented. " : "") +
    (first.deleted && first.expires ? `Expired at ${timeOf(first.expires)}`
      : (opened.merged ? `Merged from ${count(opened.versions.length, "version")}`
        : `${first.deleted ? "Deleted" : "Written"} at ${timeOf(first.timestamp)} by node ${first.node_id}`) +
        (first.expires ? `, expires at ${timeOf(first.expires)}` : "") +
        (versions.length === 1 && mine?.view.length > 1 ? `; ${whoHas(versions[0])}` : "")));
  const hasValue = first !== undefined && !first.deleted;
  $("delete").hidden = $("expire").hidden = $("rename").hidden = !hasValue;
  $("increment").hidden = first?.shownAs.kind !== "counter";
  $("download").hidden = !hasValue || Boolean(first.shownAs.merges);
  $("edit").hidden = isLong || first?.shownAs.kind === "bytes" || Boolean(first?.shownAs.merges);
  say("edit", hasValue ? "Edit" : "Write a value");
  show($("versions"), ...others.map((other) => html("p", { class: "reason" }, reason(first, other))),
    ...(opened?.merged ? [html("p", { class: "reason" }, howMerged(versions))] : []),
    ...(versions.length > 1 ? drawTimeline(versions) : []));
}

// Redis clients store JSON as text.  Returns it on several lines; "" if it is no object or array.
function indentJson(text) {
  try {
    return /^[[{].*[\]}]$/.test(text) ? JSON.stringify(parseExactly(text), null, 2) : "";
  } catch {
    return "";
  }
}

const nameOf = (version) => version.shownAs.name;
const whoHas = ({ heldBy }) => (heldBy.length ? `now on ${listNodes(heldBy)}` : "on no replica yet");

function reason(first, other) {
  const why = first.timestamp === other.timestamp
    ? "written at the same time, by the node with the higher address"
    : `written ${span(first.timestamp - other.timestamp)} later`;
  return `${capitalize(nameOf(first))} won over ${nameOf(other)}: ${why} ` +
    `(node ${first.node_id}, node ${other.node_id}); neither knew of the other.`;
}

function howMerged(versions) {
  const names = (some) => some.map((one) => `${nameOf(one)} (node ${one.node_id})`).join(" and ");
  const lost = versions.filter((one) => opened.etag && !one.shown && !one.deleted);
  return `${capitalize(names(versions.filter((one) => !lost.includes(one))))} merged into ${
    opened.etag ? opened.current.shownAs.name : "no value"}: what they had in common counts once.` +
    (lost.length ? ` Not part of it: ${names(lost)}.` : "");
}

// Draws the versions in the order of their timestamps: who wrote each, and who has it now.
function drawTimeline(versions) {
  const ordered = versions.toSorted((one, other) => one.timestamp - other.timestamp);
  const drawVersion = (version, index) => {
    const wins = opened.merged ? version.shown : version === versions[0];
    const later = version.timestamp - ordered[0].timestamp;
    const when = !index ? timeOf(version.timestamp) : later ? `${span(later)} later` : "At the same time";
    return html("li", { class: wins ? "wins" : null },
      html("p", {}, html("bdi", { class: "value", id: `version-${index}` }, version.shownAs.preview), " ",
        html("span", { class: "kind" }, !wins ? "hidden" : opened.merged ? "merged" : "won")),
      note(`${when}, by node ${version.node_id}; ${whoHas(version)}`),
      ...(opened.merged || !version.shownAs.fields ? [] : [html("button",
        { value: version.dot, "aria-describedby": `version-${index}`, onclick: () => keep(version) }, "Keep")]));
  };
  const all = opened.versions.length;
  return [
    html("h3", {}, `Timeline of ${all > versions.length ? `${versions.length} of ` : ""}the ${all} concurrent versions`),
    html("ol", { id: "timeline" }, ...ordered.map(drawVersion)),
  ];
}
