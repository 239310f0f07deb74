// Search by glob pattern, kind or size.  The page lists the keys with the pattern's literal prefix,
// and filters them: unlike SCAN, a listing covers all groups, and yields to other clients of a busy node.

const SEARCHED_MAX = 100_000; // keys that are examined for one page of results
const MEASURE_COST = 50; // To ask for the size of one key counts as examining this many.
const CHEAP_LETTERS = 200_000; // A search whose only listing is shorter is repeated with each refresh.
const LITERAL = /\\x[0-9a-fA-F]{2}|\\[*?[\]\\^-]|[^]/.source;
const TOKEN = new RegExp(String.raw`\[(\^?)((?:\\.|[^\]\\])*)\]|${LITERAL}`, "gs");
const RANGE = new RegExp(`(${LITERAL})(?:-(${LITERAL}))?`, "g");

let search = null; // the search whose results are shown; null: the next refresh begins one
let matches = []; // the entries that the last search has drawn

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

const needsValues = () => Boolean(place.kind || place.order);
const isSearching = () => Boolean(place.match) || needsValues();

// Examines one more listing.  The next page of results may begin within it, after `skip` matches.
async function searchFurther(state) {
  const [{ after, skip }, { kind, order, prefix }, values] = [state.next, place, needsValues()];
  const answer = await ask(`/v1/keys?${queryOf({ limit: LISTED_MAX, values, prefix, after })}`, { headers: inSession() });
  const text = await answer.text();
  const [{ keys, next }, exact] = [JSON.parse(text), values && parseExactly(text).keys];
  const found = matching(keys.map((entry, index) => ({ entry, index })), ({ entry }) => rawName(entry))
    .map(({ entry, index }) => ({ key: readName(entry), entry, shown: values && describeValue(exact[index]) }))
    .filter(({ shown }) => !kind || shown.kind === kind).slice(skip);
  const room = order ? Infinity : KEYS_SHOWN - state.found.length;
  for (const { key, shown } of order ? found.filter((one) => one.shown.bytes === undefined) : []) {
    if (state !== search) return;
    shown.bytes = await measure(key);
    state.left -= MEASURE_COST;
  }
  const taken = found.slice(0, room).map(({ key, entry: { value, base64, ...entry }, shown }) => ({ key, entry, bytes: shown.bytes }));
  state.found = [...state.found, ...taken].sort((one, other) => (order ? other.bytes - one.bytes : 0)).slice(0, KEYS_SHOWN);
  // These values have come already, and may be large.
  const kept = new Set(state.found.map(({ key }) => key));
  for (const { key, entry, shown } of found) if (shown && kept.has(key)) keepValue(entry.etag, shown);
  state.examined += keys.length;
  state.isStale ||= isStale(answer);
  state.left -= LISTED_MAX;
  state.next = found.length > room ? { after, skip: skip + room } : next && { after: next, skip: 0 };
  state.isDone = !state.next || found.length >= room || state.left <= 0;
  state.isCheap ??= state.isDone && text.length < CHEAP_LETTERS && state.left === SEARCHED_MAX - LISTED_MAX;
}

// Lets a search for the largest keys go on beyond its limit.
function searchOn() {
  Object.assign(search, { isDone: false, left: SEARCHED_MAX });
  run("keys", loadKeys);
}

// Deletes the keys that a search shows, unless they have changed since.
function deleteShown() {
  const [keys, db] = [matches, place.db];
  if (!confirm(`Delete ${count(keys.length, "key")}?`)) return;
  act("pages", async () => {
    let changed = 0;
    for (const { key, etag } of keys) {
      await write(key, { deleted: true, if_match: etag }, { db }).then((payload) => { session = payload; },
        (error) => (error.status === 412 ? changed++ : Promise.reject(error)));
    }
    search = null;
    if (changed) throw new Refusal(412, `Not deleted, because of a change meanwhile: ${count(changed, "key")}.`);
  });
}

// Shows what the search has found so far, and lets it go on.  A search of many keys is too
// costly to repeat with each refresh: then only the keys that it has found are read again.
async function loadMatches() {
  const id = linkTo(samePage());
  if (search?.id !== id || search.isCheap) {
    search = { id, found: [], examined: 0, left: SEARCHED_MAX, at: nodeTime(),
      next: { after: place.after, skip: Number(place.skip) || 0 } };
  }
  const state = search;
  const isFresh = !state.isDone;
  if (isFresh) await (state.step ??= searchFurther(state).finally(() => delete state.step));
  const { isDone, next } = state;
  const states = isFresh ? state.found.map(({ entry }) => entry) : await fetchStates(state.found.map(({ key }) => key));
  const keys = await measureAll(await withValues(states.filter(({ deleted }) => !deleted)));
  return () => {
    matches = keys;
    say("recent", !isDone ? `Searching: ${count(state.examined, "key")} so far`
      : `Searched ${place.order && next ? "the first " : ""}${count(state.examined, "key")}${
        state.isCheap ? "" : ` at ${timeOf(state.at)}; Enter searches again`}${state.isStale ? ". Some writes are still missing here" : ""}`);
    const buttons = [
      place.order && next && html("button", { value: "on", onclick: searchOn }, "Search further"),
      place.match && keys.length && html("button", { value: "delete", class: "danger", onclick: deleteShown },
        `Delete ${keys.length > 1 ? `these ${keys.length} keys` : "this key"}`)];
    drawKeys({ keys, prefixes: [], next: isDone && !place.order && next, buttons: isDone ? buttons.filter(Boolean) : [],
      none: next ? "No match so far." : state.isStale ? MAY_LACK : place.after ? "No more keys match." : "No key matches this." });
    if (!isDone) run("keys", loadKeys);
  };
}
