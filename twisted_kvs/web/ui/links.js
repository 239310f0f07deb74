// The links of a cluster: to its shops, or to its head office.  Most clusters have none.

const LINK_STATES = ["held", "cut", "behind", "live"]; // the worst first
const LINK_SETUPS = ["differs", "refused", "pending", "latest"]; // likewise
const LINKS_SHOWN = 10; // on one page
const FEW_LINKS = 3; // These need no search.
const NO_LINKS_MS = 60_000;
const PER_LINK_MS = 30; // The node reads all links for each answer: 1,000 are asked for every 30 s.

const linked = { links: [], at: 0, node: null, dueAt: 0 }; // the last answer, its time and node, and when to ask again
const linkView = { order: "State", isReversed: false, page: 0, opened: null }; // what the operator has chosen

const naturally = new Intl.Collator("en", { numeric: true }).compare; // shop9 before shop10
const byNumber = (numberOf) => (one, other) => numberOf(one) - numberOf(other);
const lagOf = ({ behind_since: since }) => (since ? linked.at - since : 0);

// By title: a link's cell, and the first order, which has the worst on top.  A column without any text is left out:
// only head office knows bytes and setups.
const LINK_COLUMNS = {
  Link: { cell: drawLinkName, compare: (one, other) => naturally(one.name, other.name) },
  State: { cell: linkState, compare: byNumber(({ state }) => LINK_STATES.indexOf(state)), isDescending: true },
  Lag: { cell: ({ behind_since: since, state }) => (since ? linkAge(since) : state === "live" ? "none" : "unknown"),
    compare: byNumber((link) => -lagOf(link)), isDescending: true },
  "Last contact": { cell: ({ last_contact: at }) => (at ? `${linkAge(at)} ago` : "never"),
    compare: byNumber((link) => link.last_contact ?? 0), isDescending: true },
  Waiting: { cell: linkWaiting, compare: byNumber(({ waiting }) => -waiting), isDescending: true },
  Stored: { cell: ({ bytes }) => linkSize(bytes), compare: byNumber(({ bytes }) => -(bytes ?? -1)), isDescending: true },
  Release: { cell: ({ release }) => clip(release, 20), compare: (one, other) => naturally(one.release, other.release) },
  Setup: { cell: ({ setup }) => setup ?? "", compare: byNumber(({ setup }) => LINK_SETUPS.indexOf(setup)), isDescending: true },
};
const WORST_FIRST = [LINK_COLUMNS.State.compare, LINK_COLUMNS.Setup.compare,
  byNumber(({ warnings }) => -Boolean(warnings?.length)), LINK_COLUMNS.Lag.compare, LINK_COLUMNS.Link.compare];

// It has its own pace, so that a slow answer does not delay the rest of the page.
async function loadLinks() {
  // Draw again, since `show` leaves a list as it is while it is pressed.
  if (linked.node === viewed() && performance.now() < linked.dueAt) return drawLinks();
  Object.assign(linked, { node: viewed(), dueAt: Infinity });
  let isUnknown = false;
  await run("links", async () => {
    const { links } = await fetchJson("/kvs/links", { limitMs: SLOW_MS }).catch((error) => {
      if (linked.links.length) throw new Refusal(0, `The links may have changed: ${error.message}`);
      isUnknown = !(error.status < 500); // Only a refusal would be repeated.
      return linked;
    });
    return () => {
      Object.assign(linked, { links, at: nodeTime() });
      drawLinks();
    };
  });
  linked.dueAt = performance.now() + (linked.links.length * PER_LINK_MS || (demo.shops || isUnknown ? 0 : NO_LINKS_MS));
}

// Returns the links that have all typed words, in the chosen order.  A name that is typed whole comes first.
function foundLinks() {
  const words = $("link-search").value.toLowerCase().split(/\s+/).filter(Boolean);
  const has = (link, word) => link.name.toLowerCase().includes(word)
    || [link.state, link.is_paused && "paused", link.release, link.setup].includes(word);
  const orders = [byNumber(({ name }) => -words.includes(name.toLowerCase())),
    (one, other) => LINK_COLUMNS[linkView.order].compare(one, other) * (linkView.isReversed ? -1 : 1), ...WORST_FIRST];
  return linked.links.filter((link) => words.every((word) => has(link, word)))
    .sort((one, other) => orders.reduce((result, compare) => result || compare(one, other), 0));
}

// Returns the state and the text of a headline, or nothing if all links are live.  A pause is no trouble.
function describeLinkTrouble() {
  const { links } = linked;
  const state = LINK_STATES.find((one) => links.some((link) => link.state === one && !(link.is_paused && one === "behind")));
  if (!state || state === "live") return null;
  const number = links.filter((link) => link.state === state).length;
  const which = links.length === 1 ? "The link is"
    : `${number.toLocaleString("en")} of ${count(links.length, "link")} ${number > 1 ? "are" : "is"}`;
  return [{ held: "down", cut: "cut", behind: "late" }[state], `${which} ${state}`];
}

function viewLinks(choice) {
  Object.assign(linkView, choice);
  drawLinks();
}

function drawLinks() {
  const { links } = linked;
  $("linked").hidden = !links.length;
  if (!links.length) return;
  const counted = (field, values) => values.map((value) => [links.filter((link) => link[field] === value).length, value])
    .filter(([number]) => number).map(([number, value]) => `${number.toLocaleString("en")} ${value}`).join(", ");
  const setups = counted("setup", LINK_SETUPS.slice(0, -1));
  say("links-title", `Links: ${counted("state", LINK_STATES)}${setups && `; setup: ${setups}`}`);
  $("link-finder").hidden = links.length <= FEW_LINKS && !$("link-search").value && document.activeElement !== $("link-search");
  const found = foundLinks();
  linkView.page = Math.max(0, Math.min(linkView.page, Math.ceil(found.length / LINKS_SHOWN) - 1));
  const first = linkView.page * LINKS_SHOWN;
  const titles = Object.keys(LINK_COLUMNS).filter((title) => links.some(LINK_COLUMNS[title].cell));
  show($("links").tHead, html("tr", {}, ...titles.map(drawLinkTitle), html("th", { scope: "col" }, "Reason")));
  show($("links").tBodies[0], ...found.slice(first, first + LINKS_SHOWN).map((link) => drawLink(link, titles)));
  drawLinkPages(first, found.length);
  show($("links-advice"), ...(links.some((link) => link.state === "held" && !link.is_shared)
    ? ["A held link waits for you: ", html("code", {}, "kvs link resume"), " shows the choices."] : []));
  drawOpenedLink();
}

function drawLinkTitle(title) {
  const isChosen = title === linkView.order;
  const direction = Boolean(LINK_COLUMNS[title].isDescending) === linkView.isReversed ? "ascending" : "descending";
  const onclick = () => viewLinks({ order: title, isReversed: title === linkView.order && !linkView.isReversed, page: 0 });
  return html("th", { scope: "col", "aria-sort": isChosen ? direction : null }, html("button", { value: title, onclick }, title));
}

function drawLinkPages(first, number) {
  const last = Math.min(first + LINKS_SHOWN, number);
  const [from, to, all] = [first + 1, last, number].map((one) => one.toLocaleString("en"));
  const turn = (title, step, isAtEnd) => html("button",
    { value: title, disabled: isAtEnd ? "" : null, onclick: () => viewLinks({ page: linkView.page + step }) }, title);
  $("link-pages").hidden = $("link-finder").hidden;
  show($("link-turns"), ...(number > LINKS_SHOWN ? [turn("Previous", -1, !first), turn("Next", 1, last === number)] : []));
  say("links-found", !number ? "No link matches" : number > LINKS_SHOWN ? `${from} to ${to} of ${all} links` : count(number, "link"));
  say("links-time", `As of ${timeOf(linked.at)}`);
}

// Ages count until the answer: a shop may have reported since.
function linkAge(time) {
  const ageS = Math.max(1, Math.round(linked.at - time));
  return ageS < 10 ? `${ageS}\u00a0s` : span(ageS);
}

// In the units in which a quota is set.
function linkSize(bytes) {
  if (typeof bytes !== "number") return "";
  const power = Math.min(Math.floor(Math.log2(bytes || 1) / 10), 4);
  return `${(bytes / 1024 ** power).toLocaleString("en", { maximumFractionDigits: 1 })}\u00a0${["bytes", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

const linkTitle = ({ name, end }) => (end === "shop" ? `Head office, as ${name}` : name);
const sumOfRules = (rules, field) => rules.reduce((sum, rule) => sum + (rule[field] ?? 0), 0);

function linkState({ state, is_paused: isPaused }) {
  return isPaused ? `${state}, paused` : state;
}

// If the sum is not known, say what waits at each end.
function linkWaiting({ waiting, more_may_wait: isVague, rules }) {
  if (!isVague) return waiting.toLocaleString("en");
  return [[["push", "send"], "in the shop"], [["pull", "receive"], "at head office"]].flatMap(([kinds, where]) => {
    const some = rules.filter(({ rule }) => kinds.includes(rule.kind));
    return some.length ? [`${waitingOfRules(some)} ${where}`] : [];
  }).join(", ");
}

function waitingOfRules(rules) {
  const number = sumOfRules(rules, "waiting").toLocaleString("en");
  return !rules.some((rule) => rule.more_may_wait) ? number : number === "0" ? "unknown" : `at least ${number}`;
}

// Returns the first reasons of a link; the opened link has all.
function linkReasons({ rules, setup_reason: ofSetup, warnings = [], last_reason: last }) {
  const isCommon = (reason) => rules.length > 1 && rules.every((other) => other.reason === reason);
  const ofRules = rules.filter(({ reason }) => reason && reason !== ofSetup).map(({ rule, state, reason }) =>
    (state === "cut" || isCommon(reason) ? reason : `${rule.kind} ${rule.db ? `${rule.db}/` : ""}${rule.name} \u2013 ${reason}`));
  const earlier = last && `Earlier, ${linkAge(last.at)} ago: ${last.text}`;
  return [...new Set([...ofRules, ofSetup, ...warnings, earlier])].filter(Boolean).slice(0, 2);
}

function drawLinkName(link) {
  const isOpened = linkTitle(link) === linkView.opened;
  return html("button", { value: linkTitle(link), "aria-expanded": isOpened, "aria-controls": "link",
    onclick: () => (linkTitle(link) === linkView.opened ? closeLink() : openLink(link)) }, linkTitle(link));
}

function drawLink(link, titles) {
  return html("tr", { class: link.state }, html("th", { scope: "row" }, drawLinkName(link)),
    ...titles.slice(1).map((title) => html("td", { "data-title": title, "data-setup": title === "Setup" ? link.setup ?? null : null },
      LINK_COLUMNS[title].cell(link))),
    html("td", {}, ...linkReasons(link).map((text) => html("bdi", {}, clip(text, 200)))));
}

$("link-search").oninput = () => viewLinks({ page: 0 });
$("link-finder").onsubmit = (event) => {
  event.preventDefault();
  const [first] = foundLinks();
  if (first) openLink(first);
};
