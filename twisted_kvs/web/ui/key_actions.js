// The forms that change a whole key with Redis commands: its TTL, its name, or a counter.

const TTL_UNITS = { "": 1, s: 1, m: 60, min: 60, h: 3600, d: 86_400, day: 86_400, days: 86_400 };

function editTimeToLive() {
  const { key, current: { expires } } = opened;
  async function save([text]) {
    const [, number, unit] = text.trim().match(/^(\d+(?:\.\d+)?)\s*([a-z]*)$/) ?? [];
    const seconds = Math.ceil(number * TTL_UNITS[unit]);
    // EXPIRE with 0 would delete the key.
    if (text.trim() && !seconds) throw new Refusal(0, "Expected a time above 0, such as 90 s, 15 min, 2 h or 7 days.");
    const [exists] = await runWrites(key, [["EXISTS"], seconds ? ["EXPIRE", seconds] : ["PERSIST"]]);
    if (!exists) throw new Refusal(412, "Meanwhile this key has expired, or was deleted.");
  }
  openForm([{ label: "Time to live", text: expires ? `${Math.max(1, Math.ceil(expires - nodeTime()))} s` : "" }],
    "For example 90 s, 15 min, 2 h or 7 days. Empty: the key does not expire.", { save });
}

function editName() {
  const { key } = opened;
  async function save([name]) {
    if (name === key) return;
    const [isRenamed] = await runWrites(key, [["RENAMENX", unescapeBytes(name)]]);
    if (!isRenamed) throw new Refusal(412, "A key with this name exists already.");
    closeEditor(); // An open form with changes would keep the page at the old name.
    location.hash = linkTo({ ...samePage(), key: name });
  }
  openForm([{ label: "New name", text: key }], "The key keeps its value and its time to live.", { save });
}

const addToCounter = (text) => [[/^-?\d+$/.test(text.trim()) ? "INCRBY" : "INCRBYFLOAT", text.trim()]];

function editCounter() {
  const { key, current: { shownAs } } = opened;
  // INCRBY refuses a counter with a fraction.
  const save = ([text]) => runWrites(key, shownAs.text.includes(".") ? [["INCRBYFLOAT", text.trim()]] : addToCounter(text));
  openForm([{ label: `Add to ${clip(shownAs.text, PREVIEW_LETTERS)}`, text: "1" }],
    "A negative number subtracts. What other clients add meanwhile also counts.", { save });
}

$("expire").onclick = editTimeToLive;
$("rename").onclick = editName;
$("increment").onclick = editCounter;
