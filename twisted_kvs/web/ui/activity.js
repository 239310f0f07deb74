// The figures of the node: its keys, and graphs of its last minutes.

const GRAPH_S_MIN = 60; // A node that has just started has only a few samples.
const LAG_SCALE_MIN_S = 0.1; // Less lag is normal, and must not look like a peak.
const COUNT_OLD_S = 10; // From then on the page mentions the age of a count.

async function loadActivity() {
  const { samples, databases, counted_s_ago: ago, refused: refusals } = await fetchJson("/kvs/activity");
  return () => {
    show($("activity"), ...(databases ? [drawCount(databases, ago)] : []), drawRequests(samples), drawLag(samples));
    noteRefusals(refusals);
  };
}

const total = (numbers) => numbers.reduce((sum, number) => sum + number, 0);
const rate = (number) => number.toLocaleString("en", { maximumFractionDigits: number < 10 ? 1 : 0 });
const delay = (seconds) => (seconds < 1 ? `${Math.round(seconds * 1000)}\u00a0ms` : span(seconds));
const drawFigure = (id, title, ...children) => html("div", { id, class: "figure" },
  html("h2", {}, NODES.length ? `${title} at node ${viewed()}` : title), ...children);
const drawNumber = (number, unit, series = null) => html("span", { class: series }, html("b", {}, number), ` ${unit}`);

function drawCount(databases, ago) {
  if (ago === null) return drawFigure("count", "Stored", note("The node has not counted all keys yet."));
  const [keys, expiring] = ["keys", "expiring"].map((field) => total(databases.map((one) => one[field])));
  return drawFigure("count", "Stored",
    html("p", { class: "numbers" }, drawNumber(rate(keys), keys === 1 ? "key" : "keys"),
      ...(mine?.role === "replica" ? [drawNumber(...sizeOf(mine.size_bytes))] : [])),
    note(`${expiring ? rate(expiring) : "None"} with a time to live`, ago > COUNT_OLD_S ? `; counted ${span(ago)} ago` : ""),
    ...(databases.some(({ db }) => db) ? [html("p", { class: "databases" }, ...databases.map((one) =>
      html("a", { href: linkTo({ db: one.db, prefix: "" }) }, `Database ${one.db}: ${count(one.keys, "key")}`)))] : []));
}

function sizeOf(bytes) {
  const units = ["kB", "MB", "GB", "TB"];
  const power = Math.max(1, Math.floor(Math.log10(bytes) / 3));
  return [rate(bytes / 1000 ** power), units[power - 1]];
}

function drawRequests(samples) {
  const series = ["reads", "writes", ...(samples.some(({ failed }) => failed) ? ["failed"] : [])];
  return drawFigure("requests", NODES.length ? "Requests/s" : "Requests per second",
    html("p", { class: "numbers" }, ...series.map((name) => drawNumber(samples.length ? rate(samples.at(-1)[name]) : "-", name, name))),
    drawGraph(samples, series, { least: 1, format: rate }));
}

function drawLag(samples) {
  const now = samples.at(-1)?.lag_s;
  return drawFigure("lag", "Replication lag", ...(samples.length && samples.every(({ lag_s: lag }) => lag === null)
    ? [note("This node has no other replica to send its writes to.")]
    : [html("p", { class: "numbers" }, drawNumber(Number.isFinite(now) ? delay(now) : "-", "slowest replica")),
      drawGraph(samples, ["lag_s"], { least: LAG_SCALE_MIN_S, format: delay })]));
}

// Draws a line for each series.  The axis has times of day: they stay true if the node dies.
function drawGraph(samples, series, { least, format }) {
  const seconds = Math.max(GRAPH_S_MIN, samples[0]?.ago_s ?? 0);
  const peak = Math.max(0, ...samples.flatMap((sample) => series.map((name) => sample[name])));
  const drawSeries = (name) => {
    const points = samples.filter((sample) => sample[name] !== null).map((sample) =>
      [100 - (100 * sample.ago_s) / seconds, 100 - (100 * sample[name]) / Math.max(peak, least)]);
    if (!points.length) return [];
    return svg("g", { class: name },
      svg("polygon", { points: [[points[0][0], 100], ...points, [points.at(-1)[0], 100]].join(" ") }),
      svg("polyline", { points: points.join(" ") }));
  };
  return html("div", { class: "graph" },
    svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img",
      "aria-label": `In the last ${span(seconds)}: at most ${format(peak)}` }, ...series.flatMap(drawSeries)),
    note(...[timeOf(nodeTime() - seconds), `peak ${format(peak)}`, timeOf(nodeTime())].map((text) => html("span", {}, text))));
}
