// The list of keys, by folder.

const KEYS_SHOWN = 100;
const DELIMITERS = "/:"; // HTTP clients usually use the first, Redis clients the second.
const FOLDER = new RegExp(`[^${DELIMITERS}]*[${DELIMITERS}]`, "g");
const COLUMNS = ["Key", "Value", "Kind", "Size", "Time to live", "Written"];
const MAY_LACK = "This node has no such keys, but it may lack some.";
const STALE_S = 3; // From then on the page mentions it.

async function loadKeys() {
  if (isSearching()) return loadMatches();
  const wanted = { limit: KEYS_SHOWN, values: false, prefix: place.prefix, after: place.after };
  // The answer says how stale it may be if it is asked; any staleness will do.
  const answer = await ask(`/v1/keys?${queryOf({ ...wanted, delimiters: DELIMITERS })}`,
    { headers: { ...inSession(), "KVS-Max-Staleness": "999999999" } });
  const page = await answer.json();
  const late = Number((answer.headers.get("KVS-Staleness") ?? "0").replace("inf", "Infinity"));
  page.keys = await measureAll(await withValues(page.keys));
  page.prefixes = [...page.prefixes.map((key) => ({ key })),
    ...(page.prefixes_base64 ?? []).map((key_base64) => ({ key_base64 }))].map(readName);
  return () => {
    const apart = unreachable();
    say("recent", apart.length ? `Gets no writes from ${listNodes(apart)}`
      : isStale(answer)
      ? "Some writes are still missing here"
      : late === Infinity ? "Not heard from all other nodes yet"
      : late > STALE_S ? `May lack others' writes of the last ${span(late)}`
      : "Up to date");
    drawKeys({ ...page, next: page.next && { after: page.next }, none: isStale(answer) ? MAY_LACK
      : place.after ? "There are no more keys."
      : place.prefix ? "No key begins with this." : "There are no keys yet." });
  };
}

function timeLeft(expires) {
  const seconds = Math.ceil(expires - nodeTime());
  return seconds <= 0 ? "expired" : `${seconds < 60 ? `${seconds}\u00a0s` : span(seconds)} left`;
}

// Draws a key or a folder, for the list of keys and that of changes.
const drawRow = ({ name, href, isCurrent, preview = "", kind = "", bytes, expires, about = "", conflict }) => html("li", {},
  html("a", { href, "aria-current": isCurrent ? "true" : null },
    html("bdi", { class: "name" }, name || "(empty)"),
    html("bdi", { class: "value" }, preview),
    html("span", { class: "kind" }, kind),
    html("span", { class: "size" }, bytes === undefined ? "" : sizeText(bytes)),
    html("span", { class: "ttl" }, expires ? timeLeft(expires) : ""),
    html("span", { class: conflict ? "about conflict" : "about" }, about)));

function drawKeys(page) {
  const rows = [
    ...page.prefixes.map((name) => ({ name, href: linkTo({ prefix: name }), kind: "folder" })),
    ...page.keys.map(({ key, timestamp, expires, siblings, shown }) => ({
      name: key,
      href: linkTo({ ...samePage(), key }),
      isCurrent: key === shownKey(),
      preview: shown?.preview,
      kind: shown?.kind,
      bytes: shown?.bytes,
      expires,
      about: siblings ? count(siblings, "version") : timeOf(timestamp),
      conflict: siblings && !shown?.merges,
    })),
  ].sort((one, other) => (place.order && other.bytes - one.bytes) || (one.name < other.name ? -1 : 1));
  const folders = isSearching() ? [] : place.prefix.match(FOLDER) ?? [];
  const items = rows.map((row) => drawRow({ ...row, name: row.name.slice(folders.join("").length) }));
  const titles = html("li", { class: "columns", "aria-hidden": true }, ...COLUMNS.map((title) => html("span", {}, title)));
  say("keys-title", NODES.length ? `Keys on node ${viewed()}` : "Keys");
  show($("keys"), ...(items.length ? [titles, ...items] : [html("li", { class: "quiet" }, page.none)]));
  show($("folder"), ...(folders.length ? [html("a", { href: linkTo({ prefix: "" }) }, "all keys")] : []),
    ...folders.flatMap((name, index) => [
      " \u203a ", html("a", { href: linkTo({ prefix: folders.slice(0, index + 1).join("") }) }, html("bdi", {}, name))]));
  show($("pages"),
    ...(place.after || place.skip ? [html("a", { href: linkTo({ key: place.key }) }, "First page")] : []),
    ...(page.next ? [html("a", { href: linkTo({ ...page.next, key: place.key }) }, "Next page")] : []), ...(page.buttons ?? []));
}
