// Values, as the page describes them.

const VALUES_KEPT = 1000;
const QUERY_MAX = 30_000; // A node reads a head of 64 KiB, with the payload.
const DELETED = { name: "no value" };
const NO_COPY = { name: "has no copy" }; // a proxy that reaches no replica
const LARGE = { name: "(not loaded)", preview: "(not loaded)" }; // It, or its neighbour, is large.
const NAME_LETTERS = 18; // of a value in a sentence
const PREVIEW_LETTERS = 80; // in a list
const BYTES_SHOWN = 4096;
// Recognized by their first bytes, since Redis clients give no media type.  Not SVG, which is markup.
const PICTURES = { png: /^\x89PNG/, jpeg: /^\xff\xd8\xff/, gif: /^GIF8[79]a/, webp: /^RIFF.{4}WEBP/s };

const KINDS = ["text", "JSON", "bytes", "counter", "hash", "set", "zset", "list", "stream"];
const MEASURE_MS = 500; // A list of keys waits this long for sizes; the next refresh gets the others.

const nameOfKind = (kind) => (kind === "zset" ? "sorted set" : kind);
const optionOfKind = (kind) => html("option", { value: kind }, nameOfKind(kind));
const values = new Map(); // by ETag: what lists show of a value

// Numbers of more digits than a browser calculates with stay as they were written.
const parseExactly = (text) =>
  JSON.parse(text, (_, value, at) => (typeof value === "number" ? JSON.rawJSON(at.source) : value));

// Returns the beginning of raw bytes as text, without half a character at its end.
const previewBytes = (raw, length) => (raw.length <= length ? escapeLines(raw)
  : `${escapeLines(raw.slice(0, length).replace(/[\xc2-\xf4][\x80-\xbf]{0,2}$/, ""))}...`);

// Lets the browser save content as a file.  With this media type it never shows or runs it.
function download(name, content) {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  html("a", { href, download: name.slice(-PREVIEW_LETTERS) || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(href), SLOW_MS);
}

// Returns the bytes of the texts and numbers in a value, without the punctuation of JSON.
function contentBytes(value, bytesOfText) {
  if (typeof value === "string") return bytesOfText(value);
  if (JSON.isRawJSON(value)) return value.rawJSON.length;
  return total((Array.isArray(value) ? value : Object.entries(value)).map((part) => contentBytes(part, bytesOfText)));
}
const utf8Bytes = (text) => (/[^\0-\x7f]/.test(text) ? new TextEncoder().encode(text) : text).length;
const base64Bytes = (text) => Math.floor((text.length * 3) / 4) - text.slice(-2).match(/=*$/)[0].length;

// Returns the size of a value that the page does not have whole, as its node estimates it.
async function measure(key) {
  const [bytes] = await runCommands(key, [[["MEMORY", "USAGE"]]]);
  return Math.max(0, bytes - unescapeBytes(key).length);
}

// Adds the sizes that the values of a list lack.
async function measureAll(entries) {
  const until = performance.now() + MEASURE_MS;
  for (const { key, shown } of entries) {
    if (!shown || shown.bytes !== undefined || performance.now() > until) continue;
    shown.bytes = await measure(key).catch(() => undefined); // The list is useful without it.
  }
  return entries;
}

const sizeText = (bytes) => (bytes < 1000 ? [bytes, "B"] : sizeOf(bytes)).join("\u00a0");

// Describes a value of a JSON answer: how it is shown, and the fields that write it.
function describeValue({ value, base64, content_type, deleted, kind, length }) {
  if (deleted) return { kind: "deleted", text: "(deleted)", name: "the delete", preview: "(deleted)" };
  if (base64 !== undefined) {
    const bytes = base64Bytes(base64);
    const start = atob(base64.slice(0, 2 * BYTES_SHOWN));
    const format = Object.keys(PICTURES).find((one) => PICTURES[one].test(start));
    const isHyperLogLog = start.startsWith("HYLL");
    return { kind: "bytes", bytes, isHyperLogLog, name: `${count(bytes, "byte")}, ${content_type}`, fields: { base64, content_type },
      preview: isHyperLogLog ? "HyperLogLog" : `${count(bytes, "byte")}: ${clip(escapeBytes(start.slice(0, PREVIEW_LETTERS)), PREVIEW_LETTERS)}`,
      picture: format && `data:image/${format};base64,${base64}`,
      get text() { return previewBytes(start, format ? PREVIEW_LETTERS : BYTES_SHOWN); } };
  }
  const json = JSON.stringify(value ?? null);
  // Isolated, so that its direction does not change that of the text around it.
  const described = { name: `\u2068${clip(json, NAME_LETTERS)}\u2069`, preview: clip(json, PREVIEW_LETTERS),
    fields: { json } };
  if (kind) {
    const plain = kind.replace("+base64", "");
    // A large value comes without its content, and base64 tells a reader nothing.
    const size = TABLES[plain] && (length || plain !== kind) &&
      count(length ? Number(length.rawJSON) : Object.keys(value).length, TABLES[plain].noun);
    const short = size || described.name;
    const isWhole = !length || (value !== undefined && Number(length.rawJSON) === Object.keys(value).length);
    return { kind: plain, merges: true, text: json, name: `${plain} ${size ? "of " : ""}${short}`, short,
      preview: size || described.preview,
      bytes: isWhole ? contentBytes(value ?? [], plain === kind ? utf8Bytes : base64Bytes) : undefined,
      fields: length ? null : { json, kind } };
  }
  if (typeof value === "string") return { kind: "text", text: value, bytes: utf8Bytes(value), ...described };
  return { kind: "JSON", text: JSON.stringify(value, null, 2), bytes: utf8Bytes(json), ...described };
}

function keepValue(etag, value) {
  const { name, short, preview, kind, merges, bytes } = value;
  const text = kind === "text" ? value.text : "";
  const colour = /^[a-z]{3,20}$/.test(text) && CSS.supports("color", text) ? text : null;
  values.set(etag, { name, short, preview, kind, colour, merges, bytes });
  if (values.size > VALUES_KEPT) values.delete(values.keys().next().value);
}

// Returns the entries of a list, each with what is shown of its name and its value.
async function withValues(states, node) {
  const entries = states.map(withName);
  const fetched = await fetchValues(entries.filter(({ etag }) => etag && !values.has(etag)), node);
  // A busy key has changed again meanwhile, and the value that was listed is gone.
  const newest = (entry) => fetched.find(({ key, timestamp }) =>
    key === entry.key && Number(timestamp) > Number(entry.timestamp)) ?? entry;
  return entries.map(newest).map((entry) => ({ ...entry, shown: entry.deleted ? DELETED : values.get(entry.etag) }));
}

// Returns the entries of keys as they are now, without their values.
async function fetchStates(keys) {
  if (!keys.length) return [];
  const [query, half] = [queryOf({ values: false }, keys), Math.ceil(keys.length / 2)];
  if (query.length <= QUERY_MAX || keys.length === 1) return (await fetchJson(`/v1/keys?${query}`, { headers: inSession() })).keys;
  return (await Promise.all([keys.slice(0, half), keys.slice(half)].map(fetchStates))).flat();
}

// Fetches values that are not large; returns their entries as they are now.
async function fetchValues(entries, node) {
  if (!entries.length) return [];
  const query = queryOf({}, entries.map(({ key }) => key));
  try {
    if (query.length > QUERY_MAX) throw new Refusal(413, "too many long names");
    const text = await (await ask(`/v1/keys?${query}`, { node })).text();
    for (const entry of parseExactly(text).keys) if (entry.etag) keepValue(entry.etag, describeValue(entry));
    return JSON.parse(text).keys.map(withName);
  } catch (error) {
    if (error.status !== 413) throw error;
    const half = Math.ceil(entries.length / 2);
    // A search may have got these values meanwhile.
    if (half === 1) for (const { etag } of entries) if (!values.has(etag)) keepValue(etag, LARGE);
    const parts = half === 1 ? [] : [entries.slice(0, half), entries.slice(half)];
    return (await Promise.all(parts.map((part) => fetchValues(part, node)))).flat();
  }
}
