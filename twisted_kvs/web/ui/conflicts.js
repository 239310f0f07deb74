// The writes that have lost to concurrent ones.  The section is hidden while there are none.

const LOST_SHOWN = 50;
const LOST_COLUMNS = ["Written", "At", "Key", "What was lost"];

async function loadLost() {
  const { lost, dropped_until: until, unanswered } = await fetchJson(`/kvs/conflicts?${queryOf({ prefix: place.prefix, limit: LOST_SHOWN })}`)
    .catch((error) => {
      $("conflicts").hidden = true; // The rows may belong to another database or prefix.
      throw error;
    });
  return () => {
    $("conflicts").hidden = !lost.length;
    say("lost-scope", `Database ${place.db}${place.prefix && `, keys that begin with ${place.prefix}`}; newest first`);
    show($("lost"), html("table", {},
      html("thead", {}, html("tr", {}, ...LOST_COLUMNS.map((title) => html("th", { scope: "col" }, title)))),
      html("tbody", {}, ...lost.map(drawLost))));
    say("lost-gaps", (until ? `Writes up to ${timeOf(until)} may be missing here; see kvs ls --conflicts. ` : "") +
      (unanswered.length ? `The list lacks what these nodes know: ${unanswered.join(", ")}.` : ""));
  };
}

function drawLost(one) {
  const key = readName(one);
  const placeOf = ({ site, node }) => site || node || "an unknown node";
  const what = one.what === "field" ? ["The field ", code(escapeBytes(toUtf8(one.field)))] : [`A ${one.what}`];
  const rival = one.lost_to === "type" ? "value of another type" : one.lost_to;
  return html("tr", {}, html("td", {}, timeOf(one.timestamp)), html("td", {}, placeOf(one.origin)),
    html("td", {}, html("a", { href: linkTo({ key }) }, html("bdi", {}, clip(key, 40) || '""'))),
    html("td", {}, ...what, `, to a ${rival} at ${placeOf(one.winner)}`));
}
