// Routing and polling: the URL says what is shown, and the page refreshes it from the nodes.

const POLL_MS = NODES.length ? 1000 : 2000;
const DATABASES = 16;
const TYPING_MS = 300;
const MENUS = { db: "db", only: "kind", order: "order" }; // by element: what it chooses

// Database, folder or prefix, pattern, kind, order, page, key, and in the demo the node that was clicked.
const place = { db: "0", prefix: "", match: "", kind: "", order: "", after: "", skip: "", key: null, node: null };
const samePage = () => ({ after: place.after, skip: place.skip });
// A link to a prefix ends the search by pattern.
const linkTo = (target) => `#${new URLSearchParams(
  Object.entries({ db: place.db, prefix: place.prefix, match: "prefix" in target ? "" : place.match,
    kind: place.kind, order: place.order, node: place.node, ...target })
    .filter(([name, value]) => value !== null && (value !== "" || name === "key")))}`;

const PARTS = { nodes: loadNodes, activity: loadActivity, changes: loadChanges, keys: loadKeys, key: loadKey, lost: loadLost };
const refresh = () => Promise.all(Object.entries(PARTS).map(([part, load]) =>
  refused.has(part) || run(part, load))).then(drawGroupMenu);

function move() {
  clearTimeout(typing);
  const wanted = new URLSearchParams(location.hash.slice(1));
  const [key, node] = [wanted.get("key"), wanted.get("node")];
  // Text in the editor belongs to the database in which it was opened.
  const db = isDirty() ? place.db : wanted.get("db") || "0";
  const isOther = key !== place.key || db !== place.db;
  if (db !== place.db) followed = null;
  const hasMoved = node !== place.node;
  if (hasMoved) session = ""; // The other node may be cut off from these writes.
  Object.assign(place, { db, key, node });
  for (const name of ["prefix", "match", "kind", "order", "after", "skip"]) place[name] = wanted.get(name) ?? "";
  for (const [id, name] of Object.entries(MENUS)) $(id).value = place[name];
  const typed = parseSearch($("prefix").value);
  if (typed.prefix !== place.prefix || typed.match !== place.match) $("prefix").value = place.match || escapeWildcards(place.prefix);
  $("close").href = linkTo(samePage());
  refused.clear();
  drawNodes();
  if (isOther) openKey();
  if (hasMoved) openTab(tab);
  return refresh();
}

async function poll() {
  for (;;) {
    await pause(POLL_MS);
    // The changes made while the tab is hidden may be many: they are not all read afterwards.
    if (document.hidden) feed.checkpoints = {};
    else await refresh();
  }
}

let typing;
function startSearch() {
  search = null;
  history.replaceState(null, "", linkTo(parseSearch($("prefix").value)));
  move();
}
$("search").onsubmit = (event) => {
  event.preventDefault();
  startSearch();
};
$("db").append(...Array.from({ length: DATABASES }, (_, db) => html("option", { value: db }, `Database ${db}`)));
$("only").append(...KINDS.map(optionOfKind));
for (const [id, name] of Object.entries(MENUS)) {
  $(id).onchange = () => {
    location.hash = linkTo({ [name]: $(id).value });
  };
}
$("prefix").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(startSearch, TYPING_MS);
};
$("access").onsubmit = (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", $("token").value.trim());
  $("access").hidden = true;
  move();
};
addEventListener("hashchange", move);
document.addEventListener("visibilitychange", () => document.hidden || refresh());
addEventListener("beforeunload", (event) => isDirty() && event.preventDefault());
if (!JSON.rawJSON) {
  // It would round large numbers, and save them so.
  say("headline", "This page needs a newer browser, of 2025 or later");
} else {
  move();
  poll();
  if (NODES.length) {
    followDemo();
    addSamples();
  }
}
