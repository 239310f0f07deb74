// Names of keys, and members.  They may be any bytes: the page shows \xHH for one that is no text.
// A "raw" string has one character for each byte.

const ESCAPE = /\\x([0-9a-fA-F]{2})/g;
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g;
const UTF_8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
const escaped = (raw) => raw.replace(/./gs, (byte) => `\\x${hex(byte)}`);
const arrayOf = (raw) => new Uint8Array(raw.length).map((_, index) => raw.charCodeAt(index));
const toUtf8 = (text) => text.replace(/[^\0-\x7f]{1,1000}/gu, (some) => String.fromCharCode(...new TextEncoder().encode(some)));

// Returns the text that raw bytes encode; null if they are no UTF-8.
function fromUtf8(raw) {
  try {
    return UTF_8.decode(arrayOf(raw));
  } catch {
    return null;
  }
}

// Returns raw bytes as text with escapes.  `unescapeBytes` returns exactly these bytes for it.
const escapeBytes = (raw, controls = /\p{Cc}/gu) => raw.replace(ESCAPE, "\\x5cx$1")
  .replace(SEQUENCE, (one) => fromUtf8(one) ?? escaped(one)).replace(controls, (one) => escaped(toUtf8(one)));
const escapeLines = (raw) => escapeBytes(raw, /(?![\n\t])\p{Cc}/gu);
const unescapeBytes = (text) => toUtf8(text).replace(ESCAPE, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

// Return the name of a key or folder in an answer.
const rawName = ({ key, key_base64: base64 }) => (key === undefined ? atob(base64) : toUtf8(key));
const readName = (entry) => escapeBytes(rawName(entry));

const withName = (entry) => ({ ...entry, key: readName(entry) });
const encodeName = (name) => unescapeBytes(name).replace(/[^\w.~-]/g, (byte) => `%${hex(byte)}`);

// Returns a query for the chosen database.  Parameters that are empty are left out, keys never.
const queryOf = (parameters, keys = []) => [
  ...Object.entries({ db: place.db, ...parameters }).filter(([, value]) => value !== "")
    .map(([name, value]) => `${name}=${(name === "prefix" ? encodeName : encodeURIComponent)(value)}`),
  ...keys.map((key) => `key=${encodeName(key)}`),
].join("&");
