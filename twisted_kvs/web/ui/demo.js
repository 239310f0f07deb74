// The demo's network: it can be partitioned, and its nodes can be killed.

const ORDER_MS = 200;
const WRITTEN_KEY = "colour";
const COUNTED_KEY = "visits";
// Not red or green: these look like a state of the node, and some people see them as one.
const COLOURS = ["blue", "orange", "purple", "gold", "deeppink"];

// As the demo's port says; with --shops also `shops`.  Until it has answered, any node is worth asking.
const demo = { cut: [], running: NODES.length ? NODES.map((_, node) => node) : [0] };
let isDemoKnown = false; // whether the port has answered
const heal = { since: null, tookS: null, at: null }; // of the last partition, by performance.now()

// The node whose view is shown: the one that was clicked, while it runs.
const viewed = () => {
  const wanted = Number(place.node ?? 0);
  return demo.running.includes(wanted) ? wanted : demo.running[0] ?? 0;
};
// The node that the buttons cut off and kill.
const target = () => Number(place.node ?? Math.min(2, NODES.length - 1));
// With sites, the button cuts off the whole site of that node.
const targetSite = () => siteOf(NODES[target()]);
const targetName = () => targetSite() ?? (demo.shops ? titleOf(target()) : `node ${target()}`);
const targets = () => mine?.sites?.[targetSite()]?.members.map((name) => NODES.indexOf(name)) ?? [target()];

// Knows of a partition at once: the nodes themselves need seconds to believe a member dead.
async function followDemo() {
  let lastLook = performance.now();
  for (;;) {
    const look = performance.now();
    const now = await fetchInTime("/order").then((answer) => answer.json()).catch(() => null);
    const hasChanged = isLost !== !now || (now && (!isDemoKnown || JSON.stringify(now) !== JSON.stringify(demo)));
    isLost = !now;
    isDemoKnown ||= !isLost;
    if (hasChanged) {
      if (now) noteOrder(now, lastLook);
      Object.assign(demo, now);
      drawNodes();
      refresh();
    } else if (heal.since || $("headline").dataset.state === "late") await run("nodes", loadNodes);
    lastLook = look;
    await pause(ORDER_MS);
  }
}

// Healing counts from the last poll during the partition: rather too long than too short.
function noteOrder({ cut, running }, lastLook) {
  if (!cut.length && demo.cut.length) heal.since = lastLook;
  else if (cut.length || running.length < demo.running.length) Object.assign(heal, { since: null, tookS: null });
}

function noteAgreement(doAgree) {
  if (!heal.since || !doAgree) return;
  const at = performance.now();
  Object.assign(heal, { since: null, tookS: (at - heal.since) / 1000, at });
  refresh(); // The lists show what each side has received.
}

// The nodes that take the writes of the two sides, also before the partition begins.
function writers() {
  const cut = demo.cut.length ? demo.cut : targets();
  const sides = [false, true].map((isCut) => demo.running.filter((node) => cut.includes(node) === isCut));
  return sides.map((side) => (side.includes(Number(place.node ?? 0)) ? Number(place.node ?? 0) : side[0]));
}

// The nodes that the selected node cannot reach.
const unreachable = () => NODES.map((_, node) => node)
  .filter((node) => demo.cut.includes(node) !== demo.cut.includes(viewed()));

function drawDemo(nodes) {
  const [isCut, isDown, differ] = [demo.cut.length > 0, !demo.running.includes(target()), doDiffer(nodes)];
  $("demo").hidden = NODES.length < 2;
  say("cut", isCut ? "Heal the network" : `Cut ${targetName()} off`);
  say("kill", `${isDown ? "Start" : "Kill"} ${demo.shops ? targetName() : `node ${target()}`}`);
  $("kill").classList.toggle("danger", !isDown);
  $("kill").classList.toggle("main", isDown);
  $("cut").classList.toggle("main", !isDown && (!isCut || differ));
  if (demo.shops) return drawShopActions();
  writers().forEach((node, index) => {
    const side = ["one", "other"][index];
    const [button, counter] = [$(side), $(`count-${side}`)];
    button.disabled = counter.disabled = node === undefined;
    if (node !== undefined) {
      say(button.id, `Write at node ${node}`);
      say(counter.id, `Count via node ${node}`);
    }
    button.classList.toggle("main", !isDown && isCut && !differ);
  });
  drawQueue();
}

function hintOf(nodes) {
  const isCut = demo.cut.length > 0;
  const counts = opened?.current?.kind === "counter";
  if (isCut && doDiffer(nodes) && counts) return "Each side counts at its own primary. Heal the network, and all nodes will have the increments of both.";
  if (isCut && doDiffer(nodes)) return "Each side goes on with its own value. Heal the network, and they will agree without your help.";
  if (isCut) return `${capitalize(listNodes(demo.cut))} cannot reach the others, and need${demo.cut.length > 1 ? "" : "s"} no permission from them. Write or count on both sides.`;
  if (demo.running.length < nodes.length) return "Write at the others, then start it again: it gets what it has missed.";
  const [first, second] = opened?.versions ?? [];
  if (opened?.merged) return `The versions merged into ${opened.current.shownAs.name}: no change is lost, and none counts twice.`;
  if (second) return `${first.shownAs.name} won over ${second.shownAs.name}. Nothing is lost: both are kept until you choose one.`;
  return "A key-value store in which every node takes writes, even when it is cut off. " +
    `Try it: cut ${targetName()} off, then write on both sides.`;
}

async function order(text) {
  const response = await fetchInTime("/order", { method: "PUT", body: text });
  if (!response.ok) throw new Refusal(response.status, (await response.json()).msg);
}

// The options of a request at one side.  It has no payload: neither side may know of the other's writes.
const atSide = (index) => ({ node: writers()[index], payload: "", db: "0" });

async function writeSide(index) {
  const used = [...reports.values()].map(({ answer }) => answer?.shown?.colour);
  const last = COLOURS.indexOf(used.find((colour) => COLOURS.includes(colour)));
  const next = [...COLOURS.slice(last + 1), ...COLOURS].find((colour) => !used.includes(colour));
  await write(WRITTEN_KEY, { json: JSON.stringify(next) }, atSide(index));
  follow(WRITTEN_KEY);
}

async function countSide(index) {
  await runWrites(COUNTED_KEY, [["INCR"]], atSide(index));
  follow(COUNTED_KEY);
}

const BUTTONS = {
  cut: () => order(demo.cut.length ? "heal" : `cut ${targetSite() ?? target()}`),
  one: () => writeSide(0),
  other: () => writeSide(1),
  kill: () => order(`${demo.running.includes(target()) ? "kill" : "start"} ${target()}`),
};
for (const [id, work] of Object.entries(BUTTONS)) {
  $(id).onclick = () => act("order", work, $(id).textContent);
}
// Each click counts, also the second one of a double click.
["count-one", "count-other"].forEach((id, index) => {
  $(id).onclick = () => act("order", () => countSide(index), Symbol());
});
