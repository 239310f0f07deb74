// The demo with shops: node 0 is head office, and each node is a cluster of its own.

const titleOf = (node) => (node ? `shop${node}` : "head office");
const targetShop = () => target() || NODES.length - 1;
// Head office has a shop's own keys under the name of that shop.
const keyAt = (key, node) => (!demo.shops ? key
  : node ? key.replace(new RegExp(`^${titleOf(node)}:`), "") : key.replace(/^(?=sale:|jobs$)/, `${titleOf(targetShop())}:`));

// By button, one for each rule: its text, and the node, key and command that it writes.
function shopActions() {
  const [shop, name, time] = [targetShop(), titleOf(targetShop()), timeOf(nodeTime())];
  return {
    one: ["Raise a price at head office", 0, "price:tea", ["INCR"]],
    other: [`Sell at ${name}`, shop, "sale:tea", ["INCR"]],
    "count-one": [`Send a job to ${name}`, 0, `${name}:jobs`, ["LPUSH", `job of ${time}`]],
    "count-other": [`Order at ${name}`, shop, "orders", ["LPUSH", `order of ${time}`]],
  };
}

function drawShopActions() {
  $("queue").hidden = true;
  for (const [id, [text, node]] of Object.entries(shopActions())) {
    say(id, text);
    $(id).disabled = !demo.running.includes(node);
    $(id).onclick = () => act("order", async () => {
      const [, at, key, command] = shopActions()[id];
      await runWrites(key, [command], { node: at, payload: "", db: "0" });
    }, Symbol());
  }
}

function describeShops(nodes) {
  const listed = (numbers) => `${capitalize(numbers.map(titleOf).join(" and "))} ${numbers.length > 1 ? "are" : "is"}`;
  const down = nodes.filter(({ isUp }) => !isUp).map(({ number }) => number);
  if (down.length) return ["down", `${listed(down)} down`];
  if (demo.cut.length) return ["cut", `${listed(demo.cut)} cut off: the shops keep selling`];
  const { links } = linked;
  if (!links.length) return ["late", "The links have not been reported yet"];
  if (links.some(({ state }) => state === "held")) return ["down", "A link is held"];
  return links.every(({ state }) => state === "live")
    ? ["fine", "The shops are linked to head office"] : ["late", "The links are catching up"];
}

const hintOfShops = () => (demo.cut.length ? "Sell, order and raise a price. Heal the network, and each arrives once."
  : `Shops pull prices, push sales, send orders and receive jobs. Try it: cut ${targetName()} off, then sell there.`);
