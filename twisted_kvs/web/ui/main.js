// Routing and polling: the URL says what is shown, and the page refreshes it from the nodes.

const POLL_MS = NODES.length ? 1000 : 2000;
const DATABASES = 16;
const TYPING_MS = 300;

// Database, folder or prefix, page, key, and in the demo the node that was clicked.
const place = { db: "", prefix: "", after: "", key: null, node: null };
const linkTo = (target) => `#${new URLSearchParams(
  Object.entries({ db: place.db, prefix: place.prefix, node: place.node, ...target })
    .filter(([name, value]) => value !== null && (value !== "" || name === "key")))}`;

const PARTS = { nodes: loadNodes, activity: loadActivity, changes: loadChanges, keys: loadKeys, key: loadKey };
const refresh = () => Promise.all(Object.entries(PARTS).map(([part, load]) =>
  refused.has(part) || run(part, load)));

function move() {
  clearTimeout(typing);
  const wanted = new URLSearchParams(location.hash.slice(1));
  const [key, node] = [wanted.get("key"), wanted.get("node")];
  // Text in the editor belongs to the database in which it was opened.
  const db = isDirty() ? place.db : wanted.get("db") ?? "";
  const isOther = key !== place.key || db !== place.db;
  if (db !== place.db) followed = null;
  if (node !== place.node) session = ""; // The other node may be cut off from these writes.
  Object.assign(place, { db, key, node, prefix: wanted.get("prefix") ?? "", after: wanted.get("after") ?? "" });
  $("db").value = place.db;
  $("prefix").value = place.prefix;
  $("close").href = linkTo({ after: place.after });
  refused.clear();
  drawNodes();
  if (isOther) openKey();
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
$("search").onsubmit = (event) => event.preventDefault();
$("db").append(...Array.from({ length: DATABASES }, (_, db) => html("option", { value: db }, `Database ${db}`)));
$("db").onchange = () => {
  location.hash = linkTo({ db: $("db").value });
};
$("prefix").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(() => {
    history.replaceState(null, "", linkTo({ prefix: $("prefix").value }));
    move();
  }, TYPING_MS);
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
  if (NODES.length) followDemo();
}
