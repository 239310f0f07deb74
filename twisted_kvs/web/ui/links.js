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
    ...(byState[0].some((link) => !link.is_shared) ? ["A held link waits for you: ", html("code", {}, "kvs link resume"), " shows the choices."] : []));
}

function linkAge(time) {
  const ageS = Math.max(1, Math.round(nodeTime() - time));
  return ageS < 10 ? `${ageS}\u00a0s` : span(ageS);
}

const sumOfRules = (rules, field) => rules.reduce((sum, rule) => sum + (rule[field] ?? 0), 0);

// If the sum is not known, say what waits at each end.
function linkWaiting({ waiting, more_may_wait: isVague, rules }) {
  if (!isVague) return waiting.toLocaleString("en");
  return [[["push", "send"], "in the shop"], [["pull", "receive"], "at head office"]].flatMap(([kinds, where]) => {
    const some = rules.filter(({ rule }) => kinds.includes(rule.kind));
    const number = sumOfRules(some, "waiting").toLocaleString("en");
    const vague = number === "0" ? "unknown" : `at least ${number}`;
    return some.length ? [`${some.some((rule) => rule.more_may_wait) ? vague : number} ${where}`] : [];
  }).join(", ");
}

function linkReasons({ rules, last_reason: last }) {
  const isCommon = (reason) => rules.length > 1 && rules.every((other) => other.reason === reason);
  const reasons = new Set(rules.filter(({ reason }) => reason).map(({ rule, state, reason }) =>
    (state === "cut" || isCommon(reason) ? reason : `${rule.kind} ${rule.db ? `${rule.db}/` : ""}${rule.name} \u2013 ${reason}`)));
  return [...[...reasons].slice(0, 4), ...(last ? [`Earlier, ${linkAge(last.at)} ago: ${last.text}`] : [])];
}

function linkCheck({ rules }) {
  const times = rules.filter(({ rule }) => ["pull", "push"].includes(rule.kind)).map((rule) => rule.checked_at);
  if (!times.length || !times.every(Boolean)) return [];
  return [`Checked ${linkAge(Math.min(...times))} ago; repaired so far: ${sumOfRules(rules, "repaired").toLocaleString("en")}`];
}

function drawLink(link) {
  const { name, end, state, last_contact: contact, behind_since: since } = link;
  return html("tr", { class: state },
    html("th", { scope: "row" }, end === "shop" ? `Head office, as ${name}` : name),
    ...[since ? `${state}, not live for ${linkAge(since)}` : state, contact ? `${linkAge(contact)} ago` : "never", linkWaiting(link)]
      .map((text) => html("td", {}, text)),
    html("td", {}, ...[...linkReasons(link), ...linkCheck(link)].map((text) => html("bdi", {}, clip(text, 300)))));
}
