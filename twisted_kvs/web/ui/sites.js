// The sites of a cluster: one row for each.  A cluster without sites has none.

const SITE_COLUMNS = ["Site", "Members", "Primary", "Round trip", "Lag"];

const siteOf = (name) => (mine?.peers[name] ?? mine)?.site;
const listNames = (names) => listNodes([...new Set(names.map((name) => mine.numbers[name]))].sort((a, b) => a - b));

function drawSites() {
  const sites = Object.keys(mine.sites ?? {}).sort();
  $("sites").hidden = !sites.length;
  say("sites-message", Object.entries(mine.similar_sites ?? {}).map(([site, other]) =>
    `The site ${site} has one node, and its name resembles ${other}: check KVS_SITE.`).join(" "));
  if (!sites.length) return;
  show($("sites"), html("caption", {}, `The sites, as node ${mine.numbers[mine.name]} sees them`),
    html("thead", {}, html("tr", {}, ...SITE_COLUMNS.map((title) => html("th", { scope: "col" }, title)))),
    html("tbody", {}, ...sites.map(drawSite)));
}

function drawSite(site) {
  const { members } = mine.sites[site];
  const primaries = (mine.groups ?? [mine]).map(({ sites }) => sites?.[site]?.primary).filter(Boolean);
  const peers = members.map((name) => mine.peers[name]).filter(Boolean);
  const live = peers.filter(({ alive }) => alive);
  const longest = (some, field) => {
    const times = some.map((peer) => peer[field]).filter(Number.isFinite);
    return times.length ? delay(Math.max(...times)) : "-";
  };
  const cells = [listNames(members), primaries.length ? listNames(primaries) : "-",
    site === mine.site ? "this site" : live.length ? longest(live, "round_trip_s") : "no answer",
    longest(peers, "lag_s")];
  return html("tr", {}, html("th", { scope: "row" }, site), ...cells.map((text) => html("td", {}, text)));
}
