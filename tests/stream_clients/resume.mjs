// Reads all three streams with one client library through a proxy that cuts the connections twice:
// before the first event, and after it. A deposit is made during each cut. Prints what each stream
// delivered, and the requests that the library sent.
//
// Usage: node resume.mjs LIBRARY HOST:PORT ACCOUNT
import { once } from "node:events";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

const [library, address, account] = process.argv.slice(2);
const node = new URL(`http://${address}`);
const EventSource =
  library === "eventsource"
    ? (await import(library)).EventSource
    : (await import(library)).default.EventSourcePolyfill;

const delivered = { events: [], watch: [], changes: [] };
const requests = [];
setTimeout(() => {
  console.error("timed out:", JSON.stringify({ delivered, requests }));
  process.exit(1);
}, 60_000);

// New connections wait for this, so that no client is back before the deposit is stored.
let outage = Promise.resolve();
const sockets = new Set();
const proxy = net.createServer(async (client) => {
  client.on("error", () => client.destroy());
  await outage;
  const upstream = net.connect(Number(node.port), node.hostname);
  upstream.on("error", () => client.destroy());
  sockets.add(client).add(upstream);
  client.on("data", (request) => requests.push(request.toString()));
  client.pipe(upstream).pipe(client);
});
await once(proxy.listen(0, "127.0.0.1"), "listening");

const targets = {
  events: "/v1/events?after=now",
  watch: `/v1/aggregates/account/${account}/watch`,
  changes: `/v1/views/accounts/changes?id=${account}`,
};
for (const [name, target] of Object.entries(targets)) {
  const source = new EventSource(`http://127.0.0.1:${proxy.address().port}${target}`);
  for (const type of ["checkpoint", "message", "state", "change", "reset"]) {
    source.addEventListener(type, ({ data }) => {
      if (type !== "checkpoint" || delivered[name].length === 0) {
        delivered[name].push({ type, data: JSON.parse(data) });
      }
    });
  }
}

async function untilEachDelivered(count) {
  while (Object.values(delivered).some((messages) => messages.length < count)) await sleep(10);
}

for (const cents of [1, 2]) {
  await untilEachDelivered(cents);
  outage = fetch(new URL(`/v1/aggregates/account/${account}/commands/Deposit`, node), {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ amount_cents: cents }),
  });
  for (const socket of sockets) socket.destroy();
}
await untilEachDelivered(3);
process.stdout.write(JSON.stringify({ delivered, requests }), () => process.exit(0));
