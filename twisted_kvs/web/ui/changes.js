// The list of changes.  In the demo it has those of both sides of a partition.

const CHANGES_SHOWN = 50;
const LISTED_MAX = 1000;
// Links write their own keys all the time.  The list has these only if the prefix names them.
const LINK_RECORDS = "~link:";
// A name of other bytes than text comes without `key`.
const isWanted = (key = "") => !key.startsWith(LINK_RECORDS) || place.prefix.startsWith(LINK_RECORDS);

// Kept for this tab: a reload shows the changes again, and continues at the checkpoints.
const feed = { prefix: "", db: "0", checkpoints: {}, changes: [], ...JSON.parse(sessionStorage.getItem("feed")) };

async function loadChanges() {
  if (feed.db !== place.db) Object.assign(feed, { db: place.db, checkpoints: {}, changes: [] });
  if (feed.prefix !== place.prefix) Object.assign(feed, { prefix: place.prefix, checkpoints: {} });
  const nodes = demo.shops ? demo.running : NODES.length ? writers().filter((node) => node !== undefined) : [0];
  const found = await Promise.allSettled(nodes.map(readFeed));
  const read = found.filter(({ value }) => value).map(({ value }) => value);
  if (!read.length && found.length) throw found[0].reason;
  return () => {
    for (const { node, checkpoint, news } of read) {
      feed.checkpoints[node] = checkpoint;
      news.forEach((change) => addChange(demo.shops ? { ...change, node_id: node } : change));
    }
    feed.changes = feed.changes.sort((one, other) => other.timestamp - one.timestamp).slice(0, CHANGES_SHOWN);
    sessionStorage.setItem("feed", JSON.stringify(feed));
    // The queue has its own section, and the user has not written the samples.
    const newest = feed.changes.find(({ key }) => key !== QUEUE_KEY && !key.startsWith(SAMPLE_PREFIX));
    if (newest) follow(keyAt(newest.key, viewed()));
    drawChanges();
  };
}

// Reads what has changed since the last time; the first time, what a small store has.
async function readFeed(node) {
  const since = feed.checkpoints[node];
  const query = queryOf({ since: since ?? "now", values: false, follow: false, prefix: place.prefix });
  try {
    const lines = (await (await ask(`/v1/watch?${query}`, { node })).text()).trimEnd().split("\n");
    const { checkpoint } = JSON.parse(lines.pop());
    // Of many changes only the last are shown; without a pattern the others need not be parsed.
    const changes = lines.filter((line) => line.startsWith('{"type":"key"') && isWanted(line.split('"key":"')[1]))
      .slice(place.match ? 0 : -CHANGES_SHOWN);
    const news = since === undefined ? await listNewest(node)
      : matching(changes.map((line) => JSON.parse(line))).slice(-CHANGES_SHOWN);
    return { node, checkpoint, news: await withValues(news, node) };
  } catch (error) {
    delete feed.checkpoints[node]; // A node waits if it lacks writes that the checkpoint names.
    if (since === undefined || error.status !== 400) throw error;
    feed.changes = []; // The changes are from another cluster, which ran at this address.
    return readFeed(node);
  }
}

async function listNewest(node) {
  const query = queryOf({ limit: LISTED_MAX, values: false, prefix: place.prefix });
  const { keys, next } = await fetchJson(`/v1/keys?${query}`, { node });
  return next ? [] : matching(keys).filter(({ key }) => isWanted(key)).sort((one, other) => other.timestamp - one.timestamp).slice(0, CHANGES_SHOWN);
}

// Two nodes may report the same change.  A deletion comes without its time.
function addChange({ key, timestamp, node_id, expires, deleted, shown }) {
  const sameKey = feed.changes.filter((change) => change.key === key);
  if (deleted ? sameKey[0]?.deleted : sameKey.some((change) => change.timestamp === timestamp)) return;
  feed.changes.unshift({ key, timestamp: timestamp ?? nodeTime(), node_id, expires, deleted,
    preview: deleted ? "deleted" : shown?.preview, kind: shown?.kind });
}

function drawChanges() {
  const shown = matching(feed.changes, ({ key }) => unescapeBytes(key)).filter(({ key }) => key.startsWith(place.prefix));
  // A link that moves is hard to click.
  const isUsed = $("changes").matches(":hover, :focus-within");
  const order = NODES.length ? "From all nodes, newest first" : "Newest first";
  say("feed", isUsed ? "Paused while you use this list" : (shown.length ? order : "None seen yet") +
    (place.match ? `, of keys that match ${place.match}` : place.prefix && `, of keys that begin with ${place.prefix}`));
  if (isUsed) return;
  show($("changes"), ...shown.map(({ key, timestamp, node_id: node, deleted, ...value }) => drawRow({
    ...value, name: key, href: linkTo({ key }), about: timeOf(timestamp) + (deleted ? "" : `, node ${node}`) })));
}
