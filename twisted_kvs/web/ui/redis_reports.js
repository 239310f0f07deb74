// The tabs beside the console: the slow log, the clients, and the refused commands.

const REPORT_ROWS = 50; // So many entries of the slow log always fit into one reply.
const CONSOLE_CLIENT = "web-ui";

let tab = "console";
let refusals = null; // as the node has last reported them; null: not yet, or the token lacks admin

const code = (text) => html("bdi", { class: "value" }, text);
const drawReport = (about, columns, rows) => show($("report"), note(about), ...(rows.length ? [html("table", {},
  html("thead", {}, html("tr", {}, ...columns.map((title) => html("th", { scope: "col" }, title)))),
  html("tbody", {}, ...rows.map((cells) => html("tr", {}, ...cells.map((cell) => html("td", {}, cell))))))] : []));
const thisNode = () => (NODES.length ? `node ${viewed()}` : "this node");
const asOfNow = () => `As of ${timeOf(nodeTime())}; click the tab again to update.`;

const askGroups = (...words) => Promise.all(Array.from({ length: groupCount }, async (_, group) => {
  const { reply } = await askRedis(words, group);
  if (reply.mark === "-") throw new Refusal(0, escapeBytes(reply.text));
  return reply;
}));

// These two are not polled: their commands would fill MONITOR and the node's counts.
async function loadSlowLog() {
  const entries = (await askGroups("SLOWLOG", "GET", String(REPORT_ROWS))).flat()
    .sort((one, other) => other[1].text - one[1].text).slice(0, REPORT_ROWS);
  const showWord = (raw) => (/^[!#-&(-[\]-~]+$|^\.\.\. \(\d+ more \w+\)$/.test(raw) ? raw : quote(raw));
  return () => drawReport(`${entries.length ? `The newest slow commands at ${thisNode()}.`
    : `No command at ${thisNode()} was slow${sessionStorage.getItem("token") ? ", or the token lacks admin and read of all keys" : ""}.`
  } ${asOfNow()}`, ["Time", "Took", "Client", "Command"], entries.map(([, at, micros, words, address, name]) =>
    [timeOf(at.text), `${rate(micros.text / 1000)}\u00a0ms`, html("bdi", {}, escapeBytes(name || address)), code(words.map(showWord).join(" "))]));
}

async function loadClients() {
  const clients = (await askGroups("CLIENT", "LIST")).join("").split("\n").slice(0, -1)
    .map((line) => Object.fromEntries(line.split(" ").map((field) => escapeBytes(field).split(/=(.*)/, 2))))
    .filter(({ name }) => name !== CONSOLE_CLIENT);
  return () => drawReport(`${count(clients.length, "Redis client")} at ${thisNode()}${
    clients.length > REPORT_ROWS ? `; these are the first ${REPORT_ROWS}` : ""}. ${asOfNow()}`,
  ["Address", "Connected for", "Database", "Name and library"], clients.slice(0, REPORT_ROWS).map((one) =>
    [one.addr, span(Number(one.age)), one.db, code([one.name, one["lib-name"], one["lib-ver"]].filter(Boolean).join(" "))]));
}

function drawRefusals() {
  drawReport(!refusals ? "This needs a token with the right admin."
    : refusals.length ? `Refused by ${thisNode()} since its start. A client library may hide these errors.`
    : `No Redis command was refused by ${thisNode()} since its start.`,
  ["Command", "Times", "Reason"], (refusals ?? []).map(({ command, count: times, reason }) =>
    [code(command.toUpperCase().replace("|", " ")), times.toLocaleString("en"), reason]));
}

function noteRefusals(found) {
  refusals = found;
  const times = total(found.map((one) => one.count));
  show($("refused-tab"), "Refused", ...(times ? [" ", html("b", {}, times.toLocaleString("en", { notation: "compact" }))] : []));
  if (tab === "refused") drawRefusals();
}

function openTab(name) {
  tab = name;
  for (const button of $("tabs").children) button.ariaPressed = button.value === name;
  $("console").hidden = name !== "console";
  $("report").hidden = name === "console";
  $("report").replaceChildren();
  run("report", { slow: loadSlowLog, clients: loadClients, refused: () => drawRefusals }[name] ?? (() => null));
}

for (const button of $("tabs").children) button.onclick = () => openTab(button.value);
