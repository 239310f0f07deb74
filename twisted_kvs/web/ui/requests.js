// Requests to nodes, and what the page says if they fail.

// The nodes to which this port passes requests on, by number.  None: the page belongs to
// the node that serves it.
const NODES = (document.documentElement.dataset.nodes ?? "").split(" ").filter(Boolean);
const REQUEST_MS = 3000;
const SLOW_MS = 60_000; // for a large value, and for a write that waits for a failover
const SKEW_MS_MIN = 3000; // The header Date has whole seconds, and may be a little old.

const refused = new Set(); // parts of the page that are not asked for again by themselves
const latest = {}; // by part of the page: its last run
const acting = new Set(); // names of the actions that are being carried out
let session = ""; // causal payload of what this page has read and written at its node
let groupCount = 1; // of the node's machine
let skewMs = 0; // how far the node's clock is ahead of the browser's

// Seconds since the epoch.  The node's clock decides when a value expires.
const nodeTime = () => (Date.now() + skewMs) / 1000;

class Refusal extends Error {
  constructor(status, message, code) {
    super(message);
    Object.assign(this, { status, code });
  }
}

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const randomId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

// Fetches with one time limit for the head of the answer, and a longer one for its body.
function fetchInTime(url, { limitMs = REQUEST_MS, ...options } = {}) {
  const head = new AbortController();
  const timer = setTimeout(() => head.abort(new DOMException("no answer", "TimeoutError")), limitMs);
  return fetch(url, { signal: AbortSignal.any([head.signal, AbortSignal.timeout(SLOW_MS)]), ...options })
    .finally(() => clearTimeout(timer));
}

async function ask(path, { node = viewed(), headers = {}, ...rest } = {}) {
  const token = sessionStorage.getItem("token");
  if (token) headers.Authorization = `Bearer ${token}`;
  const url = (NODES.length ? `/nodes/${node}` : "") + path;
  const response = await fetchInTime(url, { headers, ...rest });
  const skew = Date.parse(response.headers.get("Date")) - Date.now();
  skewMs = Math.abs(skew) > SKEW_MS_MIN ? skew : 0;
  groupCount = parseInt(response.headers.get("KVS-Groups"), 10) || (response.ok ? 1 : groupCount);
  if (response.ok) return response;
  const { msg, code } = await response.json().catch(() => ({}));
  throw new Refusal(response.status, msg ?? `status ${response.status}`, code);
}

// Whether the node may lack writes.  What is missing from its answer may exist then.
const isStale = (response) => response.headers.has("KVS-Stale");
const fetchJson = async (...request) => (await ask(...request)).json();
// A shop would wait for the writes that a payload of head office names.
const inSession = (payload = session) => (payload && !demo.shops ? { "KVS-Causal-Payload": payload } : {});

// Runs Redis commands on one key, as a transaction, and returns their replies.  The commands
// are given without the key, which follows the name or a list of name and subcommand.
// Strings are raw, in both directions.
async function runCommands(key, commands, { node, payload, db = place.db, etag, isNew, isWrite } = {}) {
  const name = unescapeBytes(key);
  const encode = (word) => ({ base64: btoa(word) });
  const decode = (reply) => (Array.isArray(reply) ? reply.map(decode)
    : typeof reply === "string" ? toUtf8(reply) : reply?.base64 ? atob(reply.base64) : reply);
  const answer = await fetchJson("/v1/commands", {
    node,
    method: "POST",
    limitMs: isWrite ? SLOW_MS : REQUEST_MS,
    headers: { "Content-Type": "application/json", ...inSession(payload) },
    body: JSON.stringify({
      db: Number(db),
      commands: commands.map(([command, ...words]) => [command, [name, ...words].map(encode)].flat()),
      // A condition can only name a key that is text.
      if_match: etag && fromUtf8(name) !== null ? { [fromUtf8(name)]: etag } : {},
      if_none_match: isNew && fromUtf8(name) !== null ? { [fromUtf8(name)]: "*" } : {},
    }),
  }).catch((error) => {
    if (error instanceof Refusal) error.message = error.message.replace(/^commands\[\d+\]: /, "");
    throw error;
  });
  if (isWrite && payload === undefined) session = answer.causal_payload;
  return decode(answer.results);
}
const runWrites = (key, commands, options) => runCommands(key, commands, { ...options, isWrite: true });

// Runs a part of the page, and shows in its section why it failed.  The work returns what
// draws the answer: if the same part was run again meanwhile, the answer is too old.
async function run(part, work) {
  const mine = (latest[part] = {});
  let text = "";
  try {
    const draw = await work();
    if (latest[part] !== mine) return;
    draw?.();
  } catch (error) {
    if (latest[part] !== mine) return;
    text = explain(part, error);
  }
  say(`${part}-message`, text);
}

function explain(part, error) {
  const isRepeated = part in PARTS;
  if (!(error instanceof Refusal)) {
    if (!["TimeoutError", "TypeError"].includes(error.name)) console.error(error);
    // The headline speaks for the nodes.  Any other part would look empty or current.
    return isRepeated ? (part === "nodes" || isLost ? "" : "No answer yet: this may be incomplete or out of date.")
      : "The node does not answer. Check whether it has done this before you try again.";
  }
  if (error.code === "bad_payload") {
    session = ""; // Another cluster runs at this address now.
    return "";
  }
  if (error.status === 401) {
    $("access").hidden = false;
    say("access-message", sessionStorage.getItem("token") ? error.message : "");
  }
  if (isRepeated && error.status >= 400 && error.status < 500) {
    refused.add(part); // as it would be again
    $(part)?.replaceChildren(); // the list of something else
  }
  return isRepeated && error.status === 401 ? "" : error.message;
}

// Does what a click wants.  A second click of a double one does nothing.
async function act(part, work, name = part) {
  if (acting.has(name)) return;
  acting.add(name);
  await run(part, work);
  acting.delete(name);
  await refresh();
}
