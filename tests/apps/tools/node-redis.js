// node-redis: simultaneous commands, a transaction, and messages from another node.
const { deepEqual } = require("node:assert/strict");
const { createClient } = require("redis");

const [URL, OTHER_URL] = [process.env.REDIS, process.env.OTHER].map((at) => `redis://${at}`);

async function main() {
  const both = [createClient({ url: URL }), createClient({ url: OTHER_URL })];
  const [here, there] = both;
  await Promise.all(both.map((client) => client.connect()));
  const counts = await Promise.all(Array.from({ length: 200 }, (_, n) => both[n % 2].incr("hits")));
  deepEqual(new Set(counts).size, 200);
  deepEqual(await here.multi().get("hits").expire("hits", 600).exec(), ["200", true]);

  let hear;
  const heard = new Promise((resolve) => (hear = resolve));
  await there.subscribe("news", hear);
  await here.publish("news", "open");
  deepEqual(await heard, "open");
  await Promise.all(both.map((client) => client.disconnect()));
}

main();
