// The list of keys, by folder.

const KEYS_SHOWN = 100;
const STALE_S = 3; // From then on the page mentions it.

async function loadKeys() {
  const query = queryOf({ delimiter: "/", limit: KEYS_SHOWN, values: false, prefix: place.prefix, after: place.after });
  // The answer says how stale it may be if it is asked; any staleness will do.
  const answer = await ask(`/v1/keys?${query}`,
    { headers: { ...inSession(), "KVS-Max-Staleness": "999999999" } });
  const page = await answer.json();
  const late = Number((answer.headers.get("KVS-Staleness") ?? "0").replace("inf", "Infinity"));
  page.keys = await withValues(page.keys);
  page.prefixes = [...page.prefixes.map((key) => ({ key })),
    ...(page.prefixes_base64 ?? []).map((key_base64) => ({ key_base64 }))].map(readName);
  return () => {
    const apart = unreachable();
    say("recent", apart.length ? `Gets no writes from ${listNodes(apart)}`
      : answer.headers.has("KVS-Stale")
      ? "Some writes are still missing here"
      : late === Infinity ? "Not heard from all other nodes yet"
      : late > STALE_S ? `May lack others' writes of the last ${span(late)}`
      : "Up to date");
    drawKeys(page);
  };
}

function drawKeys(page) {
  const rows = [
    ...page.prefixes.map((name) => ({ name, href: linkTo({ prefix: name }), about: "folder" })),
    ...page.keys.map(({ key, timestamp, siblings, shown }) => ({
      name: key,
      value: shown?.name,
      href: linkTo({ after: place.after, key }),
      about: siblings ? count(siblings, "version") : timeOf(timestamp),
      conflict: siblings && !shown?.merges,
    })),
  ].sort((one, other) => (one.name < other.name ? -1 : 1));
  const start = place.prefix.lastIndexOf("/") + 1;
  const items = rows.map(({ name, value, href, about, conflict }) => html("li", {},
    html("a", { href, "aria-current": name === shownKey() ? "true" : null },
      html("bdi", {}, name.slice(start) || "(empty)"),
      html("bdi", { class: "value" }, value ?? ""),
      html("span", { class: conflict ? "conflict" : null }, about))));
  const none = place.after ? "There are no more keys."
    : place.prefix ? "No key begins with this." : "There are no keys yet.";
  say("keys-title", NODES.length ? `Keys on node ${viewed()}` : "Keys");
  show($("keys"), ...(items.length ? items : [html("li", { class: "quiet" }, none)]));
  const folders = place.prefix.split("/").slice(0, -1);
  show($("folder"), ...(folders.length ? [html("a", { href: linkTo({ prefix: "" }) }, "all keys")] : []),
    ...folders.flatMap((name, index) => [
      " / ", html("a", { href: linkTo({ prefix: `${folders.slice(0, index + 1).join("/")}/` }) },
        html("bdi", {}, name || "(empty)"))]));
  show($("pages"),
    ...(place.after ? [html("a", { href: linkTo({ key: place.key }) }, "First page")] : []),
    ...(page.next ? [html("a", { href: linkTo({ after: page.next, key: place.key }) }, "Next page")] : []));
}
