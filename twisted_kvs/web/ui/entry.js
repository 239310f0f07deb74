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
  run("nodes", loadNodes);
  run("key", loadKey);
}

async function loadKey() {
  const key = shownKey();
  if (key === null || editing) return null;
  if (/^\.\.?$/.test(key)) throw new Refusal(400, "Browsers cannot ask for this key. Use kvs get.");
  // A value can be large.  It is not fetched again if nothing can have changed.
  if (opened?.key === key && opened.versions.every(({ heldBy }) => heldBy.length >= mine?.replicas.length)) {
    const { keys: [now] } = await fetchJson(
      `/v1/keys?${queryOf({ values: false }, [key])}`, { headers: inSession() });
    if ((now.etag ?? null) === opened.etag) return null;
  }
  const state = await fetchVersions(key);
  return () => {
    session = state.causal_payload;
    opened = state;
    drawEntry();
    drawNodes(); // The first lines mention conflicts.
  };
}

async function fetchVersions(key) {
  const path = `/v1/versions/${encodeName(key)}`;
  const text = await (await ask(`${path}?${queryOf({})}`, { headers: inSession() })).text();
  const state = JSON.parse(text);
  const exact = parseExactly(text);
  await Promise.all(state.versions.map(async (version, index) => {
    version.shownAs = describeValue({ ...version, value: exact.versions[index].value });
    const { write } = await fetchJson(`${path}?${queryOf({ dot: version.dot })}`);
    version.heldBy = write.held_by.map(Number);
  }));
  // What the key shows: its first version, or what they make together.
  const current = state.merged ? { ...state.merged, shownAs: describeValue(exact.merged) } : state.versions[0];
  return { key, current, ...state };
}

// Shows the key that the address names, unless the editor has text that would be lost.
function openKey() {
  const hadFocus = $("entry").contains(document.activeElement);
  opened = null;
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
  $("editor").hidden = !editing;
  $("key-field").hidden = editing?.key !== null;
  $("new-key").required = editing?.key === null && place.db === "";
  $("db").disabled = Boolean(editing);
  $("view").hidden = $("versions").hidden = Boolean(editing) || !opened;
  show($("entry-title"), name === null ? "New key" : html("bdi", {}, name || "(empty)"));
  const text = first ? first.shownAs.text : "There is no value.";
  const isLong = text.length > LETTERS_SHOWN;
  say("value", text.slice(0, LETTERS_SHOWN));
  say("about", !first ? "" : (isLong ? `Too long to edit here: these are the first ${
    count(LETTERS_SHOWN, "character")} of ${text.length.toLocaleString("en")}. ` : "") +
    (first.shownAs.merges ? `A ${first.shownAs.kind}: it merges, and cannot be edited here. ` : "") +
    (first.deleted && first.expires ? `Expired at ${timeOf(first.expires)}`
      : (opened.merged ? `Merged from ${count(opened.versions.length, "version")}`
        : `${first.deleted ? "Deleted" : "Written"} at ${timeOf(first.timestamp)} by node ${first.node_id}`) +
        (first.expires ? `, expires at ${timeOf(first.expires)}` : "")));
  const hasValue = first !== undefined && !first.deleted;
  $("delete").hidden = !hasValue;
  $("edit").hidden = isLong || first?.shownAs.kind === "bytes" || Boolean(first?.shownAs.merges);
  say("edit", hasValue ? "Edit" : "Write a value");
  show($("versions"), ...others.map((other) => html("p", { class: "reason" }, reason(first, other))),
    ...(opened?.merged ? [html("p", { class: "reason" }, howMerged(versions))] : []),
    ...(opened?.versions.length > VERSIONS_SHOWN ? [`${VERSIONS_SHOWN} of ${opened.versions.length} versions`] : []),
    // Above the story, which loses a line when a node hands its copy back.
    ...(others.length ? [html("div", { class: "row" },
      ...versions.filter((one) => !one.deleted).map((version) =>
        html("button", { value: version.dot, onclick: () => keep(version) }, `Keep ${nameOf(version)}`)))] : []),
    ...(first ? [drawStory(versions)] : []));
}

// Clipped values may look the same, so each has a letter, too.
const letterOf = (version) => "ABCDEFGH"[opened.versions.indexOf(version)];
const nameOf = (version) => `${letterOf(version)} ${version.shownAs.name}`;

function reason(first, other) {
  const why = first.timestamp === other.timestamp
    ? "written at the same time, by the node with the higher address"
    : `written ${span(first.timestamp - other.timestamp)} later`;
  return `${nameOf(first)} won over ${nameOf(other)}: ${why} ` +
    `(node ${first.node_id}, node ${other.node_id}); neither knew of the other.`;
}

function howMerged(versions) {
  const names = (some) => some.map((one) => `${letterOf(one)} (${one.shownAs.name}, node ${one.node_id})`).join(" and ");
  const lost = versions.filter((one) => opened.etag && !one.shown && !one.deleted);
  return `${names(versions.filter((one) => !lost.includes(one)))} merged into ${
    opened.etag ? opened.current.shownAs.name : "no value"}: each change counts once.` +
    (lost.length ? ` Not part of it: ${names(lost)}.` : "");
}

// Draws a line for each node: when it wrote, and which versions it has now.
function drawStory(versions) {
  const lanes = [...new Set(versions.flatMap((one) => [one.node_id, ...one.heldBy]))].sort((a, b) => a - b);
  const times = versions.map((one) => Number(one.timestamp));
  const [from, to] = [Math.min(...times), Math.max(...times)];
  const [start, end, now] = [95, 255, 326];
  const x = (version) => to === from ? (start + end) / 2
    : start + ((version.timestamp - from) / (to - from)) * (end - start);
  const y = (lane) => 46 + 36 * lanes.indexOf(lane);
  const mark = (version, cx, cy) => [
    svg("circle", { cx, cy, r: 11, class: version.shown ? "mark shown" : "mark" }),
    svg("text", { x: cx, y: cy + 5, class: "middle" }, letterOf(version)),
  ];
  return svg("svg", {
    viewBox: `0 0 ${Math.max(400, now + 26 * versions.length)} ${30 + 36 * lanes.length}`, role: "img",
    "aria-label": versions.map((one) => `${nameOf(one)}: written by node ${one.node_id} at ` +
      `${timeOf(one.timestamp)}, now on nodes ${one.heldBy.join(", ") || "unknown"}`).join(". "),
  },
  svg("text", { x: now, y: 18, class: "quiet" }, "has now"),
  ...lanes.flatMap((lane) => [
    svg("text", { x: 0, y: y(lane) + 5 }, `node ${lane}`),
    svg("line", { x1: 54, x2: now - 12, y1: y(lane), y2: y(lane), class: "lane" }),
    ...versions.filter((one) => one.heldBy.includes(lane)).flatMap((one, index) =>
      mark(one, now + 11 + 26 * index, y(lane))),
  ]),
  ...versions.flatMap((one) => [
    ...mark(one, x(one), y(one.node_id)),
    svg("text", { x: x(one), y: y(one.node_id) - 17, class: "middle quiet" },
      Number(one.timestamp) === from ? timeOf(from) : `${span(one.timestamp - from)} later`),
  ]));
}
