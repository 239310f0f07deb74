// The demo's sample data: a key of each kind.  The page writes it, so that a demo which only
// serves a script or a test stays empty.

const SAMPLE_PREFIX = "sample-";
const SAMPLE_SETTINGS = { currency: "EUR", free_shipping_from: 50, languages: ["en", "de", "fr"] };
// By the rest of the key: the commands that write it.
const SAMPLES = {
  banner: [["SET", "Closed on Sunday", "EX", 7 * 86_400]],
  customer: [["HSET", "name", "Ada Lovelace", "city", "London", "orders", 3]],
  emails: [["RPUSH", "welcome ada", "invoice 1042", "reminder grace"]],
  orders: [["XADD", "*", "item", "tea", "count", 2], ["XADD", "*", "item", "milk", "count", 1],
    [["XGROUP", "CREATE"], "packers", 0]],
  ranking: [["ZADD", 310, "ada", 275, "grace", 190, "alan", 120, "edsger"]],
  stock: [["INCRBY", 42]],
  tags: [["SADD", "new", "organic", "sale"]],
  visitors: [["PFADD", ...Array.from({ length: 250 }, (_, number) => `visitor ${number}`)]],
};

// Writes the samples as soon as the nodes agree, unless the demo has some.
async function addSamples() {
  while ($("headline").dataset.state !== "fine") await pause(ORDER_MS);
  await act("order", async () => {
    const options = { payload: "", db: "0" };
    const { keys } = await fetchJson(`/v1/keys?${queryOf({ db: "0", prefix: SAMPLE_PREFIX, limit: 1, values: false })}`);
    if (keys.length) return;
    await Promise.all([
      write(`${SAMPLE_PREFIX}settings`, { json: JSON.stringify(SAMPLE_SETTINGS) }, options),
      ...Object.entries(SAMPLES).map(([name, commands]) => runWrites(SAMPLE_PREFIX + name, commands, { ...options, isNew: true })),
    ]);
  }, "samples");
}
