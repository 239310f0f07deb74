// The nodes: what each of them answers, and whether they agree.

const HEALED_SHOWN_MS = 60_000;
const LATE_S = 1; // Writes need a moment to reach the others.
const FULL_SOON_S = 86_400; // As for the alert KvsDiskFillsUp.

const NO_ANSWER = "no answer yet"; // A node of the demo runs, but is starting or slow.

const reports = new Map(); // by name: the status of each node that has answered
let mine = null; // the status of the node whose view is shown
let known = {}; // version vector: what any node had at the last look
let isLost = false; // whether the page reaches nothing

const joinVectors = (vectors) => vectors.reduce((all, vector) => {
  for (const [actor, counter] of Object.entries(vector)) all[actor] = Math.max(all[actor] ?? 0, counter);
  return all;
}, {});
const countLacking = (vector, wanted) => Object.entries(wanted).reduce(
  (sum, [actor, counter]) => sum + Math.max(0, counter - (vector[actor] ?? 0)), 0);

async function loadNodes() {
  const key = NODES.length ? shownKey() : null; // An ordinary page can ask only its own node.
  const asked = NODES.length ? demo.running : [0];
  const found = (await Promise.all(asked.map((node) => loadReport(node, key)))).filter(Boolean);
  return () => {
    reports.clear();
    for (const report of found) {
      // What was written since the last look may still be on its way.
      report.lacks = demo.shops ? 0 : countLacking(report.version_vector, known);
      reports.set(report.name, report);
    }
    known = joinVectors(found.map((report) => report.version_vector));
    mine = (NODES.length ? reports.get(NODES[viewed()]) : found[0]) ?? found[0] ?? mine;
    if (!NODES.length) isLost = !found.length; // In the demo its port decides.
    noteAgreement(found.length === asked.length && found.every(hasAll));
    drawNodes();
    if (found.length) loadLinks();
  };
}

const isReplica = (report) => report.replicas.includes(report.name);
const hasAll = (report) => !isReplica(report) || !report.lacks;

async function loadReport(node, key) {
  try {
    const report = await fetchJson("/kvs/status", { node });
    if (key !== null) {
      const answer = await ask(`/v1/keys?${queryOf({ values: false }, [keyAt(key, node)])}`, { node });
      [report.answer] = await withValues((await answer.json()).keys, node);
      if (isStale(answer) && !report.answer.etag) report.answer.shown = NO_COPY;
    }
    return report;
  } catch (error) {
    if (error.status >= 400 && error.status < 500) {
      say("headline", error.status === 401 ? "This cluster asks for an access token"
        : `Connected to ${location.host}`);
      throw error;
    }
    return null; // It is starting, or does not answer.
  }
}

// --- What is true of each node ---

function describeNode(name) {
  const [peer, report, number] = [mine.peers[name], reports.get(name),
    demo.shops ? NODES.indexOf(name) : mine.numbers[name]];
  const inDemo = NODES.includes(name);
  const isUp = !isLost && (inDemo ? demo.running.includes(number) : !peer || peer.alive);
  const node = {
    name, number, isUp, inDemo,
    isApart: inDemo ? demo.cut.includes(number) : Boolean(peer) && !peer.alive,
    isReplica: (report ?? mine).replicas.includes(name),
    isPrimary: (report ?? mine).primary === name,
    answer: report?.answer,
    release: (peer ?? mine).release,
  };
  const state = !isUp ? describeAbsence(node, peer)
    : inDemo ? (!report ? NO_ANSWER : demo.cut.length ? "" : describeLag(report.lacks))
    : !peer ? (mine.standing === "serving" ? "" : "catching up")
    : peer.lag_s > LATE_S ? describeLag(peer.writes_behind)
    : peer.standing === "serving" || peer.writes_behind !== null ? "" : "catching up";
  const isLate = isUp && state !== "" && node.isReplica;
  return { ...node, isLate, state: isUp && !node.isReplica && (report || !inDemo) ? "" : state };
}

const doDiffer = (nodes) => new Set(nodes
  .filter(({ isUp, answer }) => isUp && answer && answer.shown !== NO_COPY)
  .map(({ answer }) => answer.etag)).size > 1;

const describeLag = (writes) => (writes ? `lacks ${count(writes, "write")}` : "");
const describeAbsence = ({ name, inDemo }, peer) =>
  isLost ? "unknown" : inDemo ? "killed"
  : mine.other_group_counts?.[name] ? `has ${count(mine.other_group_counts[name], "group")}`
  : `no answer${peer?.heard_s_ago ? ` for ${span(peer.heard_s_ago)}` : ""}`;

// --- The first lines of the page ---

function describeCluster(nodes) {
  const up = nodes.filter((node) => node.isUp);
  const down = nodes.filter((node) => !node.isUp);
  const late = nodes.filter((node) => node.isLate);
  const silent = nodes.filter(({ state }) => state === NO_ANSWER);
  const sides = [true, false].map((isApart) => up.filter((node) => node.isApart === isApart));
  const numbers = (some) => capitalize(listNodes(some.map(({ number }) => number)));
  if (isLost) return ["down", `This page cannot reach ${NODES.length ? "the demo" : "its node"}`];
  if (demo.shops) return describeShops(nodes);
  if (mine.removed) return ["down", "This node was removed from the cluster"];
  if (mine.data?.refuses_writes) return ["down", "The cap on the data is reached: writes fail"];
  const trouble = describeGroupTrouble();
  if (trouble) return ["down", trouble];
  if (!up.length) return ["down", `All ${nodes.length} nodes are down`];
  if (sides.every((side) => side.length)) return ["cut", "Cut in two: both sides take writes"];
  if (down.length) {
    const what = down.every((node) => node.inDemo) ? (down.length > 1 ? "are down" : "is down")
      : (down.length > 1 ? "do not answer" : "does not answer");
    return ["down", `${numbers(down)} ${what}: ${
      up.length > 1 ? `the other ${up.length} take` : `node ${up[0].number} alone takes`} writes`];
  }
  if (heal.since) return ["late", "Healed: the nodes exchange their writes"];
  if (silent.length) return ["late", `${numbers(silent)} ${silent.length > 1 ? "have" : "has"} not answered yet`];
  if (late.length) return ["late", `${numbers(late)} ${late.length > 1 ? "are" : "is"} catching up`];
  if (doDiffer(nodes)) return ["late", "A write is on its way to all nodes"];
  const ofLinks = describeLinkTrouble();
  if (ofLinks) return ofLinks;
  if (nodes.length === 1) return ["fine", "One node alone: it has the only copy"];
  if (heal.tookS && performance.now() < heal.at + HEALED_SHOWN_MS) {
    return ["fine", `Healed: all nodes agree again after ${span(heal.tookS)}`];
  }
  return ["fine", nodes.length === 2 ? "Both nodes agree" : `All ${nodes.length} nodes agree`];
}

// --- The drawing ---

function drawNodes() {
  if (isLost) say("recent", ""); // It may say that the keys are up to date.
  if (!mine || (NODES.length && !isDemoKnown)) {
    if (isLost) say("headline", `This page cannot reach ${NODES.length ? "the demo" : "its node"}`);
    return;
  }
  const nodes = (demo.shops ? NODES : mine.view).map(describeNode);
  const [state, headline] = describeCluster(nodes);
  $("headline").dataset.state = state;
  say("headline", headline);
  if (mine.release) say("release", mine.release); // The node may be updated while the page is open.
  document.title = `${headline} - twisted-kvs`;
  const answers = demo.shops ? [] : [...new Set(nodes.map(({ answer }) => answer?.etag))];
  const sides = [false, true].map((isApart) => nodes.filter((node) => node.isApart === isApart))
    .filter((side) => side.length);
  glide($("nodes"), () => show($("nodes"), ...sides.flatMap((side, index) => [
    ...(index ? [html("div", { class: "gap" }, "no connection")] : []),
    drawSide(side, answers),
  ])));
  show($("answered"), ...(!NODES.length || shownKey() === null ? ["The nodes"]
    : ["What each node answers for ", html("bdi", {}, shownKey())]));
  drawCap(mine.data);
  drawOutlook(mine);
  drawSites();
  drawGroups();
  if (NODES.length) drawDemo(nodes);
  say("hint", isLost ? "It has ended, or does not answer. The page keeps trying."
    : demo.shops ? hintOfShops() : NODES.length ? hintOf(nodes)
    : `This is node ${mine.numbers[mine.name]}, ${mine.name}. ` + (nodes.length > 1
      ? "You see the cluster as it does." : "Add others, and each keeps taking writes when it is cut off."));
}

const inMiB = (bytes) => (bytes / 2 ** 20).toLocaleString("en", { maximumFractionDigits: 1 });

function drawOutlook({ compaction, disk, key_patterns: patterns, no_primary_s: noPrimaryS, numbers, removed }) {
  const blocking = Object.entries(compaction.blocked_since).map(([name, since]) =>
    `Node ${numbers[name]} has blocked compaction for ${span(compaction.blocked_s[name])}, since ${
      new Date(since * 1000).toLocaleString("en", { dateStyle: "medium", timeStyle: "short" })}.`);
  const fullInS = disk.full_in_s ?? Infinity;
  const sentences = isLost || removed ? [] : [
    typeof noPrimaryS === "number" && `This node has had no primary for ${span(noPrimaryS)}: conditional writes fail.`,
    ...patterns.other_patterns.map((name) => `Node ${numbers[name]} has other key patterns.`),
    ...blocking,
    blocking.length && `That costs ${inMiB(compaction.waiting_bytes)}\u00a0MiB so far.`,
    fullInS < (blocking.length ? Infinity : FULL_SOON_S) && `At this rate the disk is full in ${span(fullInS)}.`,
  ].filter(Boolean);
  $("outlook").hidden = !sentences.length;
  say("outlook", sentences.join(" "));
}

function drawCap(data) {
  $("cap").hidden = !data?.bytes_max;
  if ($("cap").hidden) return;
  show($("cap"), html("meter", { value: data.bytes, max: data.bytes_max, "aria-label": "Data" }),
    ` ${inMiB(data.bytes)} of ${inMiB(data.bytes_max)}\u00a0MiB, ${data.policy}: this node has evicted ${
      count(data.evicted_keys, "key")}.`,
    ...data.other_caps.map((name) => ` ${name} has another cap or policy.`));
}

function drawSide(nodes, answers) {
  const side = html("ul", { class: "side", "aria-label": "Nodes that reach each other" },
    ...nodes.map((node) => html("li", {}, drawNode(node, answers))));
  side.style.flexGrow = nodes.length;
  return side;
}

function drawNode({ name, number, answer, isUp, isReplica, isPrimary, state, inDemo, release }, answers) {
  const isViewed = name === mine.name;
  const { name: whole, short = whole, kind, colour } = answer?.shown ?? (answer?.deleted ? DELETED
    : answer ? LARGE : { name: state === NO_ANSWER ? "unknown" : "ready" });
  // A bare count would look like the node's number beside it.
  const value = kind === "counter" ? `count ${short}` : short;
  const disc = html("span", {
    class: `disc answer${answers.indexOf(answer?.etag) % 3}${colour ? " coloured" : ""}`,
  }, String(number));
  if (colour) disc.style.setProperty("--value", colour);
  return html("a", {
    class: isUp ? "node" : "node down",
    "data-name": name,
    href: inDemo ? linkTo({ node: number, key: place.key })
      : isViewed ? "#" : `${location.protocol}//${name}/ui`,
    "aria-current": isViewed ? "true" : null,
    title: `${name}: see the store as this node does`,
  },
  disc,
  ...(inDemo ? [html("bdi", { class: "answer" }, isUp ? value : isLost ? "unknown" : "no answer")] : []),
  html("span", { class: inDemo ? "quiet" : "address" }, name),
  html("span", { class: "quiet state" },
    demo.shops ? [titleOf(number), state].filter(Boolean).join(": ")
    : [siteOf(name), state || (isReplica ? `${isPrimary ? "primary " : ""}replica${describeShare(name)}` : "proxy")]
      .filter(Boolean).join(": ")),
  ...(inDemo ? [] : [html("span", { class: "quiet" }, `release ${release ?? "unknown"}`)]));
}
