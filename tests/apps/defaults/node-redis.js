// node-redis with no option set; tests/failover/test_defaults.py says how it runs.
const { readFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { createClient } = require("redis");

const [[host, port]] = JSON.parse(process.env.ADDRESSES);
const socket = { host, port, tls: true, ca: readFileSync(process.env.KVS_CA) };
const redis = createClient({ socket, password: process.env.KVS_TOKEN });

async function send(form, commands) {
  if (form === "single") return [await redis.sendCommand(commands[0])];
  const batch = redis.multi();
  commands.forEach((command) => batch.addCommand(command));
  return form === "transaction" ? batch.exec() : batch.execAsPipeline();
}

async function main() {
  // Without a listener, a closed connection would end the process.
  await redis.on("error", () => {}).connect();
  for await (const line of createInterface({ input: process.stdin })) {
    const result = await send(...JSON.parse(line)).then(
      (replies) => ({ replies }),
      (error) => ({ error: String(error) }),
    );
    console.log(JSON.stringify(result));
  }
}

main();
