// Deals with effects that fail. The argument is the URL of a node whose endpoint `mail` refuses connections.

import { client, inBrowser, until } from "./browser.mjs";

const { ask, command } = client();
const MODULE = `
  const schema = { type: "object", properties: { effect: { type: "object", additionalProperties: true } } };
  export default {
    api: 3,
    aggregates: {
      clerk: {
        initial: {},
        commands: {
          Send: { schema, decide: (_, data) => [{ type: "Sent", data }] },
          Crash: { decide: () => { throw new Error("<b>out of ink</b>"); } },
        },
        events: { Sent: { schema, evolve: (state) => state, effects: (_, { effect }) => [effect] } },
      },
    },
    calls: { mail: { endpoint: "mail", schema: {}, request: (json) => ({ json }), response: () => ({ output: "sent" }) } },
  };`;
const send = (id, effect) => command(`clerk/${id}`, "Send", { effect });

await ask("PUT", "/v1/modules/clerks", MODULE, "text/javascript");
for (let n = 0; n < 10; n++) await send(`mailer-${n}`, { call: "mail", body: {} });
await send("a", { send: "clerk", id: "b", command: "Crash", body: {} });
await until("the effect is parked", async () => (await ask("GET", "/v1/effects")).totals.parked);

await inBrowser(async ({ part, open, see, card, press, follow, look }) => {
  await part("a retry that parks again", async () => {
    await open("effects?state=parked");
    await press("Retry");
    await see(/Crash failed again, and is parked: .*<b>out of ink<\/b>/);
    await look("parked-again");
    await press("Retry all");
    await see(/At least one effect failed again, and is parked: .*out of ink/);
  });

  await part("a provider that is down", async () => {
    await open("overview");
    await follow("The breaker of the call mail is open.");
    await see(/breaker (half-)?open/, card("Calls"));
    await see(/connect/i, card("Calls"));
    await look("calls");
  });
});
