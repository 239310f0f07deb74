// One link with its rules.  It stays open while the list above it is searched, sorted or refreshed.

const RULE_COLUMNS = ["Rule", "In the shop", "At head office", "State", "Waiting", "Reason"];
const SETUP_TEXTS = {
  latest: "The shop has the latest rules and addresses.",
  pending: "The shop gets the last change with its next report.",
};

function openLink(link) {
  viewLinks({ opened: linkTitle(link) });
  $("link-title").focus({ preventScroll: true });
  $("link").scrollIntoView({ block: "nearest" });
}

function closeLink() {
  const { opened } = linkView;
  viewLinks({ opened: null });
  ([...$("links").tBodies[0].querySelectorAll("button")].find(({ value }) => value === opened) ?? $("link-search")).focus();
}

function drawOpenedLink() {
  $("link").hidden = linkView.opened === null;
  if (linkView.opened === null) return;
  const link = linked.links.find((one) => linkTitle(one) === linkView.opened);
  say("link-title", linkView.opened);
  $("link-rules").hidden = !link;
  show($("link-facts"), ...(link ? linkFacts(link) : [["State", ["This node does not list the link now."]]])
    .flatMap(([title, texts]) => [html("dt", {}, title), html("dd", {}, ...texts.map((text) => html("bdi", {}, text)))]));
  show($("link-rules"), html("thead", {}, html("tr", {}, ...RULE_COLUMNS.map((title) => html("th", { scope: "col" }, title)))),
    html("tbody", {}, ...(link?.rules ?? []).map((status) => drawRule(status, link.name))));
}

// Returns titles with their lines.  A shop knows only some of them.
function linkFacts(link) {
  const { setup, setup_reason: why, bytes, quota, office, allow, last_reason: last } = link;
  const ofOffice = (...texts) => (setup ? texts : []);
  return Object.entries({
    State: [`${linkState(link)}${link.behind_since ? `, not live for ${linkAge(link.behind_since)}` : ""}`],
    "Last contact": [LINK_COLUMNS["Last contact"].cell(link)],
    Release: [link.release],
    Setup: [why ? [setup, why].filter(Boolean).join(": ") : SETUP_TEXTS[setup] ?? setup],
    Stored: ofOffice(linkSize(bytes) || "not measured yet"),
    Quota: ofOffice(linkSize(quota) || "none"),
    Addresses: office?.length ? office : ofOffice("those in the shop's file"),
    "Its file allows": (allow ?? []).map((prefix) => `new rules that push or send ${prefix}*`),
    Warnings: link.warnings ?? [],
    Earlier: [last && `${linkAge(last.at)} ago: ${last.text}`],
  }).map(([title, texts]) => [title, texts.filter(Boolean)]).filter(([, texts]) => texts.length);
}

function drawRule(status, shop) {
  const { rule: { kind, name, db, at_office: ownName }, state, reason, checked_at: checkedAt, repaired = 0 } = status;
  // As `Rule.name_at` does.
  const atOffice = ownName ? ownName.split("{shop}").join(shop) : ["push", "receive"].includes(kind) ? `${shop}:${name}` : name;
  const keys = (text) => html("bdi", { class: "value" }, `${db ? `${db}/` : ""}${text}${["pull", "push"].includes(kind) ? "*" : ""}`);
  const check = checkedAt && `Checked ${linkAge(checkedAt)} ago; repaired so far: ${repaired.toLocaleString("en")}`;
  return html("tr", { class: state }, html("th", { scope: "row" }, kind),
    ...[keys(name), keys(atOffice), state, waitingOfRules([status])]
      .map((cell, index) => html("td", { "data-title": RULE_COLUMNS[index + 1] }, cell)),
    html("td", {}, ...[reason, check].filter(Boolean).map((text) => html("bdi", {}, text))));
}

$("link-close").onclick = closeLink;
$("link").onkeydown = ({ key }) => {
  if (key === "Escape") closeLink();
};
