// Search by glob pattern.  The page lists the keys with the pattern's literal prefix, and matches
// their names: unlike SCAN, a listing covers all groups, and yields to other clients of a busy node.

const SEARCHED_MAX = 100_000; // keys that are examined for one page of results
const LITERAL = /\\x[0-9a-fA-F]{2}|\\[*?[\]\\^-]|[^]/.source;
const TOKEN = new RegExp(String.raw`\[(\^?)((?:\\.|[^\]\\])*)\]|${LITERAL}`, "gs");
const RANGE = new RegExp(`(${LITERAL})(?:-(${LITERAL}))?`, "g");

let search = null; // the search whose results are shown; null: the next refresh begins one

const byteOf = (literal) => (literal.length > 2 ? unescapeBytes(literal) : literal.at(-1));
const tokensOf = (pattern) => [...toUtf8(pattern).matchAll(TOKEN)];
const escapeWildcards = (prefix) => prefix.replace(/[*?[]|\\(?=[*?[\]\\^-])/g, "\\$&");

// Returns the literal prefix of a search, and the search as `match` if it has a wildcard.
function parseSearch(text) {
  const tokens = tokensOf(text);
  const first = tokens.findIndex(([token, , choice]) => "*?".includes(token) || choice !== undefined);
  const literals = first < 0 ? tokens : tokens.slice(0, first);
  return { prefix: escapeBytes(literals.map(([token]) => byteOf(token)).join("")), match: first < 0 ? "" : text };
}

// Returns a regular expression for the raw names that match a pattern.
function compilePattern(pattern) {
  const range = (_, from, to = from) => [from, to].map(byteOf).sort().map(escaped).join("-");
  const parts = tokensOf(pattern).map(([token, not, choice]) => (choice !== undefined ? `[${not}${choice.replace(RANGE, range)}]`
    : token === "*" ? token : token === "?" ? "." : escaped(byteOf(token)))).join("").split("*");
  // A lookahead does not backtrack, so many stars cannot freeze the page.
  const between = parts.slice(1, -1).map((part, index) => `(?=(.*?${part}))\\${index + 1}`).join("");
  return new RegExp(`^${parts[0]}${between}${parts.length > 1 ? `.*${parts.at(-1)}` : ""}$`, "s");
}

// Returns the entries of an answer whose names match the pattern of the page, if it has one.
function matching(entries, nameOfEntry = rawName) {
  const pattern = compilePattern(place.match || "*");
  return entries.filter((entry) => pattern.test(nameOfEntry(entry)));
}

// Examines one more listing.  The next page of results may begin within it, after `skip` matches.
async function searchFurther(state) {
  const { after, skip } = state.next;
  const { keys, next } = await fetchJson(
    `/v1/keys?${queryOf({ limit: LISTED_MAX, values: false, prefix: place.prefix, after })}`, { headers: inSession() });
  const [found, room] = [matching(keys).slice(skip), KEYS_SHOWN - state.names.length];
  state.names.push(...found.slice(0, room).map(readName));
  state.examined += keys.length;
  state.listings += 1;
  state.next = found.length > room ? { after, skip: skip + room } : next && { after: next, skip: 0 };
  state.isDone = !state.next || found.length >= room || state.listings * LISTED_MAX >= SEARCHED_MAX;
}

// Shows what the search has found so far, and lets it go on.  A search of several listings is too
// costly to repeat with each refresh: then only the keys that it has found are read again.
async function loadMatches() {
  const id = linkTo(samePage());
  if (search?.id !== id || (search.isDone && search.listings === 1)) {
    search = { id, names: [], examined: 0, listings: 0, at: nodeTime(), next: { after: place.after, skip: Number(place.skip) || 0 } };
  }
  const state = search;
  if (!state.isDone) await (state.step ??= searchFurther(state).finally(() => delete state.step));
  const { isDone, next } = state;
  const keys = await withValues((await fetchStates(state.names)).filter(({ deleted }) => !deleted));
  return () => {
    say("recent", !isDone ? `Searching: ${count(state.examined, "key")} so far`
      : `Searched ${count(state.examined, "key")}${state.listings > 1 ? ` at ${timeOf(state.at)}; Enter searches again` : ""}`);
    drawKeys({ keys, prefixes: [], next: isDone && next,
      none: next ? "No match so far." : place.after ? "No more keys match." : "No key matches this." });
    if (!isDone) run("keys", loadKeys);
  };
}
