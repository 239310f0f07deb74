// The links of a cluster: to its shops, or to its head office.  Most clusters have none.

const LINK_COLUMNS = ["Link", "State", "Last contact", "Waiting", "Reason"];
const LINK_STATES = ["held", "cut", "behind", "live"]; // the worst first
const LINKS_SHOWN = 20; // Of more links, only those that are not live are listed.
const NO_LINKS_MS = 60_000;
const PER_LINK_MS = 30; // The node reads all links for each answer: 1,000 are asked for every 30 s.

const linked = { links: [], node: null, dueAt: 0 }; // the last answer, its node, and when to ask again

// It has its own pace, so that a slow answer does not delay the rest of the page.
async function loadLinks() {
  if (linked.node === viewed() && performance.now() < linked.dueAt) return;
  Object.assign(linked, { node: viewed(), dueAt: Infinity });
  await run("links", async () => {
    const { links } = await fetchJson("/kvs/links", { limitMs: SLOW_MS }).catch((error) => {
      if (linked.links.length) throw new Refusal(0, `The links may have changed: ${error.message}`);
      return linked;
    });
    return () => drawLinks((linked.links = links));
  });
  linked.dueAt = performance.now() + (linked.links.length * PER_LINK_MS || (demo.shops ? 0 : NO_LINKS_MS));
}

function drawLinks(links) {
  const byState = LINK_STATES.map((state) => links.filter((link) => link.state === state));
  const summary = byState.filter((some) => some.length).map((some) => `${some.length.toLocaleString("en")} ${some[0].state}`);
  const shown = byState.flat().filter(({ state }) => state !== "live" || links.length <= LINKS_SHOWN).slice(0, LINKS_SHOWN);
  const more = links.length - shown.length;
  $("links").hidden = !links.length;
  show($("links"), html("caption", {}, `Links: ${summary.join(", ")}`),
    html("thead", {}, html("tr", {}, ...LINK_COLUMNS.map((title) => html("th", { scope: "col" }, title)))),
    html("tbody", {}, ...shown.map(drawLink)));
  show($("links-advice"),
    ...(more > 0 ? [`And ${more.toLocaleString("en")} more: `, html("code", {}, "kvs status --json"), " has all. "] : []),
    ...(byState[0].length ? ["A held link waits for you: ", html("code", {}, "kvs link resume"), " shows the choices."] : []));
}

function drawLink({ name, end, state, last_contact: contact, waiting, rules }) {
  // A cut has the same reason for all rules.
  const reasons = new Set(rules.filter(({ reason }) => reason).map(({ rule, state, reason }) =>
    (state === "cut" ? reason : `${rule.kind} ${rule.db ? `${rule.db}/` : ""}${rule.name} \u2013 ${reason}`)));
  const agoS = Math.max(1, Math.round(nodeTime() - contact));
  return html("tr", { class: state },
    html("th", { scope: "row" }, end === "shop" ? `Head office, as ${name}` : name),
    ...[state, contact ? `${agoS < 10 ? `${agoS}\u00a0s` : span(agoS)} ago` : "never", waiting.toLocaleString("en")]
      .map((text) => html("td", {}, text)),
    html("td", {}, ...[...reasons].slice(0, 4).map((reason) => html("bdi", {}, clip(reason, 300)))));
}
