// Deals with effects that fail. The argument is the URL of a node whose endpoint `mail` refuses connections.

import { client, inBrowser, until } from "./browser.mjs";

const { ask, command } = client();
const MODULE = `
  const schema = { type: "object", properties: { effect: { type: "object", additionalProperties: true } } };
  export default {
    api: 3,
    aggregates: {
      clerk: {
        initial: { isOpen: false },
        rejections: ["closed"],
        commands: {
          Send: { schema, decide: (_, data) => [{ type: "Sent", data }] },
          Open: { decide: () => [{ type: "Opened" }] },
          Serve: { decide: ({ isOpen }) => (isOpen ? [] : { rejection: "closed" }) },
          Crash: { decide: () => { throw new Error("<b>out of ink</b>"); } },
        },
        events: {
          Sent: { schema, evolve: (state) => state, effects: (_, { effect }) => [effect] },
          Opened: { evolve: () => ({ isOpen: true }) },
        },
      },
    },
    calls: { mail: { endpoint: "mail", schema: {}, request: (json) => ({ json }), response: () => ({ output: "sent" }) } },
  };`;
const send = (id, effect) => command(`clerk/${id}`, "Send", { effect });

await ask("PUT", "/v1/modules/clerks", MODULE, "text/javascript");
for (let n = 0; n < 10; n++) await send(`mailer-${n}`, { call: "mail", body: {} });
await send("a", { send: "clerk", id: "b", command: "Crash", body: {} });
for (const id of ["resent", "acknowledged", "left"]) await send(id, { send: "clerk", id: "desk", command: "Serve", body: {} });
await until("the effect is parked", async () => (await ask("GET", "/v1/effects")).totals.parked);

await inBrowser(async ({ page, part, open, see, card, press, follow, confirm, look }) => {
  await part("a retry that parks again", async () => {
    await open("effects?state=parked");
    await press("Retry");
    await see(/Crash failed again, and is parked: .*<b>out of ink<\/b>/);
    await look("parked-again");
    await press("Retry all");
    await see(/At least one effect failed again, and is parked: .*out of ink/);
  });

  await part("rejections that no sender handles", async () => {
    const act = async (verb, id) => {
      await press(verb, page.getByRole("row", { name: `clerk/${id}` }));
      await confirm(verb);
    };
    await open("overview");
    await card("Health").getByRole("link", { name: /rejected/i }).click();
    await act("Send again", "resent");
    await see("Serve was rejected again, as closed.");
    await look("rejected-effects");
    await command("clerk/desk", "Open");
    await act("Send again", "resent");
    await see("clerk/desk has accepted Serve.");
    await page.getByRole("row", { name: "clerk/resent" }).waitFor({ state: "detached" });
    await act("Acknowledge", "acknowledged");
    await see("The rejection is acknowledged.");
    await press("Acknowledge all");
    await confirm("Acknowledge all");
    await see("1 rejection acknowledged.");
    await see("Nothing is rejected");
  });

  await part("a provider that is down", async () => {
    await open("overview");
    await follow("The breaker of the call mail is open.");
    await see(/breaker (half-)?open/, card("Calls"));
    await see(/connect/i, card("Calls"));
    await look("calls");
  });
});
