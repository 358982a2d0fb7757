// Calls the page's JavaScript code. runner_test.go describes input and output.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

const url = process.argv[2];

function fakeChannel(sent) {
  return {
    publish(exchange, key, body, options) {
      sent.push(exchange, key, options.persistent ? 2 : 1, options.messageId, options.headers["ladder-not-before"], body);
      return true;
    },
    async waitForConfirms() {
      if (sent[1].endsWith(".refused")) throw new Error("message nacked");
    },
  };
}

for (const line of readFileSync(0, "utf8").trimEnd().split("\n")) {
  const [shape, milliseconds, destination] = line.split("\t");
  const { publishDelayed } = await import(`./shape${shape}.mjs`);
  const sent = [];
  let outcome = "ok", connection, channel = fakeChannel(sent);
  if (url) {
    connection = await createRequire(import.meta.url)("amqplib").connect(url);
    connection.on("error", () => {});
    channel = await connection.createConfirmChannel();
    channel.on("error", () => {});
  }
  try {
    await publishDelayed(channel, destination, milliseconds === "null" ? null : Number(milliseconds), Buffer.from("hello"));
  } catch (error) {
    outcome = String(error);
  }
  console.log([outcome, ...sent].join("\t"));
  await connection?.close().catch(() => {}); // the broker may have closed it
}
