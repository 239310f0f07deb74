// The editor: changes one key with a conditional write on the ETag that was read.

let editing = null; // what the editor was opened with; null: it is closed

// Writes one key.  Its value is JSON that is sent as it is.
async function write(key, { json, ...fields }, { node = viewed(), payload = session, db = place.db } = {}) {
  const body = JSON.stringify({ db: Number(db), key_base64: btoa(unescapeBytes(key)), ...fields }).slice(0, -1);
  const answer = await fetchJson("/v1/batch", {
    node,
    method: "POST",
    headers: { "Content-Type": "application/json", ...inSession(payload) },
    body: `{"writes":[${body}${json === undefined ? "" : `,"value":${json}`}}]}`,
  }).catch((error) => {
    if (error instanceof Refusal) error.message = error.message.replace("writes[0]: ", "");
    throw error;
  });
  return answer.causal_payload;
}

// Payloads can be joined; the next read returns one for both.
const remember = (payload) => {
  session = [session, payload].filter(Boolean).join();
};
const condition = (etag) => (etag ? { if_match: etag } : { if_none_match: "*" });

// Changes the key that is shown, and moves the keyboard to its title: the button may go.
const change = (fields) => act("entry", async () => {
  remember(await write(opened.key, { ...fields, ...condition(opened.etag) }).catch((error) => {
    if (error.status === 412) error.message = "The value has changed since you saw it. Look again.";
    throw error;
  }));
  $("entry-title").focus();
});
const keep = ({ shownAs, expires, field_expires }) => change({ ...shownAs.fields, expires, field_expires });

const valueOf = ({ etag, current }) => (etag ? current : undefined);

// By kind: the labels of a new CRDT's fields, and its commands for what they contain.
const NEW_KEYS = {
  counter: { label: "Number", add: (_, text) => addToCounter(text) },
  hash: { name: "First field", label: "Value", add: (...row) => EDITS.hash.add(row) },
  set: { label: "First member", add: (_, member) => EDITS.set.add([member]) },
  zset: { name: "Score", label: "First member", add: (score, member) => EDITS.zset.add([member, score]) },
  list: { label: "First element", add: (...row) => EDITS.list.add(row) },
  stream: { label: "First entry", add: (...row) => EDITS.stream.add(row) },
};

function drawLabels() {
  const { name = "", label = "Value" } = NEW_KEYS[$("kind").value] ?? {};
  $("name-field").hidden = !name;
  say("name-label", name);
  say("text-label", label);
  say("editor-hint", $("kind").value === "stream" ? FIELDS_HINT : "");
}

// Creates a CRDT, unless its key has a value.
async function create(key, kind, ...texts) {
  const exists = new Refusal(412, "A key with this name exists already.");
  // The condition of the write does not cover a name that is no text.
  if ((await fetchStates([key]))[0].etag) throw exists;
  await runWrites(key, NEW_KEYS[kind].add(...texts.map(unescapeBytes)), { isNew: true })
    .catch((error) => Promise.reject(error.status === 412 ? exists : error));
}

function openEditor(from) {
  const first = valueOf(from);
  const { kind, text, fields } = first?.shownAs ?? { kind: "text", text: "" };
  // A text field would change these line ends.
  const isJson = kind === "JSON" || text.includes("\r");
  $("new-key").value = place.prefix;
  $("text").value = isJson && kind === "text" ? fields.json : text;
  $("first-name").value = "";
  editing = { ...from, ...watchInputs([$("first-name"), $("text")]) };
  $("kind").replaceChildren(...["text", "JSON", ...(from.key === null ? Object.keys(NEW_KEYS) : [])].map(optionOfKind));
  $("kind").value = isJson ? "JSON" : "text";
  drawLabels();
  drawEntry();
  (from.key === null ? $("new-key") : $("text")).focus();
}

const watchInputs = (inputs) => ({ inputs, texts: inputs.map(({ value }) => value) });
const isDirty = () => editing !== null && editing.inputs.some(({ value }, index) => value !== editing.texts[index]);

function closeEditor() {
  editing = null;
  say("entry-message", "");
  drawEntry();
  (shownKey() === null ? $("add") : $("entry-title")).focus();
}

// Whether the editor must stay open, for text that would be lost.
function mustStay() {
  if (!isDirty()) return false;
  say("entry-message", "Save or cancel this first.");
  editing.inputs.at(-1).focus();
  return true;
}

// Another client was faster.  What was typed stays, and may replace the newer value.
async function meetNewer(key) {
  const newer = await fetchVersions(key);
  const { deleted, shownAs } = valueOf(newer) ?? { deleted: true };
  if (shownAs?.merges) {
    throw new Refusal(412, `This key has a ${shownAs.kind}. Delete it before you write a plain value there.`);
  }
  editing = { ...newer, inputs: editing.inputs, texts: editing.texts };
  drawEntry();
  throw new Refusal(412, `Meanwhile this key ${deleted ? "was deleted" : `got the value ${shownAs.name}`}. ` +
    "Save again to replace that with your text, or cancel to keep it.");
}

$("kind").onchange = drawLabels;
$("edit").onclick = () => openEditor(opened);
$("add").onclick = () => mustStay() || openEditor({ key: null, versions: [], etag: null });
$("cancel").onclick = () => {
  closeEditor();
  refresh();
};
$("editor").onsubmit = (event) => {
  event.preventDefault();
  act("entry", async () => {
    const [kind, text, key] = [$("kind").value, $("text").value, editing.key ?? $("new-key").value];
    if (kind === "JSON") {
      try {
        JSON.parse(text);
      } catch (error) {
        throw new Refusal(0, `This is not JSON: ${error.message}`);
      }
    }
    const expires = valueOf(editing)?.expires;
    if (NEW_KEYS[kind]) {
      await create(key, kind, $("first-name").value, text);
    } else {
      remember(await write(key, { json: kind === "JSON" ? text : JSON.stringify(text), expires,
        ...condition(editing.etag) }, { payload: editing.causal_payload })
        .catch((error) => (error.status === 412 ? meetNewer(key) : Promise.reject(error))));
    }
    editing = opened = null;
    location.hash = linkTo({ ...samePage(), key });
    drawEntry();
    $("entry-title").focus();
  });
};
$("download").onclick = () => act("entry", async () => {
  const { key } = opened;
  download(key, await (await ask(`/v1/raw/${encodeName(key)}?${queryOf({})}`, { headers: inSession() })).blob());
});
$("delete").onclick = () => confirm(`Delete ${opened.key}?`) && change({ deleted: true });
