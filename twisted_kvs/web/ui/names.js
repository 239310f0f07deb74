// Names of keys.  In a database they may be any bytes: the page shows \xHH for an odd one.

const ESCAPE = /\\x([0-9a-f]{2})/i;
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g;
const UTF_8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

const hex = (byte) => byte.toString(16).padStart(2, "0");
const bytesOfText = (text) => [...new TextEncoder().encode(text)];
const escaped = (bytes) => bytes.map((byte) => `\\x${hex(byte)}`).join("");
const bytesOf = (name, db = place.db) => (db === "" ? bytesOfText(name)
  : name.split(ESCAPE).flatMap((part, index) => (index % 2 ? parseInt(part, 16) : bytesOfText(part))));

// Returns the text for bytes, each given as a character; what is no UTF-8 is escaped.
const decodeBytes = (raw) => raw.replace(SEQUENCE, (one) => {
  const bytes = [...one].map((byte) => byte.charCodeAt(0));
  try {
    return UTF_8.decode(Uint8Array.from(bytes));
  } catch {
    return escaped(bytes);
  }
});

// Returns the name of a key or folder in an answer.
function readName({ key, key_base64: base64 }) {
  if (place.db === "") return key;
  const text = (key ?? atob(base64)).replace(/\\(?=x[0-9a-fA-F]{2})/g, "\\x5c");
  return (key === undefined ? decodeBytes(text) : text).replace(/\p{Cc}/gu, (one) => escaped(bytesOfText(one)));
}

const withName = (entry) => ({ ...entry, key: readName(entry) });
const encodeName = (name) => (place.db === "" ? encodeURIComponent(name)
  : bytesOf(name).map((byte) => (byte < 128 ? encodeURIComponent(String.fromCharCode(byte)) : `%${hex(byte)}`)).join(""));

// Returns a query for the chosen database.  Parameters that are empty are left out, keys never.
const queryOf = (parameters, keys = []) => [
  ...Object.entries({ ...parameters, db: place.db }).filter(([, value]) => value !== "")
    .map(([name, value]) => `${name}=${(name === "prefix" ? encodeName : encodeURIComponent)(value)}`),
  ...keys.map((key) => `key=${encodeName(key)}`),
].join("&");

// Returns the fields that name a key in a write.
const nameFields = (key, db) => (db === "" ? { key }
  : { db: Number(db), key_base64: btoa(String.fromCharCode(...bytesOf(key, db))) });
