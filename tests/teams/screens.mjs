// Two users work in Chromium through a round-robin proxy, with kills and time offline. No list regresses or shows another team's row.

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { browser, errors, open } from "./browser.mjs";
import { accepted, eventually, run, startCluster } from "./cluster.mjs";

await run("npm", ["run", "build"]);
const { url, nodes, tokens, offline, phalanx, as } = await startCluster();
const link = (user) => `${url}/#${new URLSearchParams({ user, token: tokens[user] })}`;
const [ada, bob] = [await open(link("ada")), await open(link("bob"))];

await ada.submit("Your name", "Ada <b>L.</b>");
await bob.submit("Your name", "Bob");
await ada.submit("New team", "Atlas");
await ada.submit("User, such as bob", "bob");
await bob.press("Accept");
await bob.see("Ada <b>L.</b>");
await ada.submit("Seats", "1");
await ada.see("the team has 2 members");
await ada.see(/paid€18.00/);

// Meanwhile a counter rises in this team and in another.
const [admin, cy] = [as("admin"), as("cy")];
const team = await eventually(async () => (await admin.view("memberships").list()).rows[0].team);
await accepted(cy.aggregate("person", "cy").send("Register", { name: "Cy" }));
await accepted(cy.transaction("CreateTeam", { team: "other", name: "Other", owner: "cy", seats: 1, zone: "UTC" }));
const [counter, foreign, doomed] = [`${team}!counter`, "other!counter", `${team}!doomed`].map((id) => admin.aggregate("document", id));
for (const [title, document] of Object.entries({ counter, foreign, doomed })) await accepted(document.send("Create", { title }));
const stop = new AbortController();
const counting = (async () => {
  for (let n = 1; !stop.signal.aborted; n++, await setTimeout(100)) {
    for (const document of [counter, foreign]) await accepted(document.send("Edit", { text: String(n) }));
  }
})();

async function write(window, title) {
  await window.submit("New document", title);
  for (const text of ["1", "2"]) {
    await window.press("Edit", title);
    await window.submit("New text", text);
    await window.page.getByLabel("New text").waitFor({ state: "detached" });
  }
}

for (const [n, node] of nodes.entries()) {
  // Pause one survivor's view. A stream that fails over to it must not show stale rows.
  const behind = nodes[(n + 1) % 3];
  await phalanx(behind, "projections", "pause", "documents");
  await write(ada, `Plan ${n}`);
  await Promise.all([node.kill(), write(bob, `Notes ${n}`)]);
  for (const window of [ada, bob]) await window.miss("Unsaved changes");
  await phalanx(behind, "projections", "resume", "documents");
  await Promise.all([bob.see(`Plan ${n}`), ada.see(`Notes ${n}`), node.start()]);
}

offline.add(tokens.bob);
await bob.page.context().setOffline(true);
await bob.see("reconnecting");
await write(bob, "On the train");
await bob.press("Edit", "doomed");
await bob.submit("New text", "1");
await bob.see("Unsaved changes: 4");
await ada.press("Delete", "doomed");
await write(ada, "In the office");
await ada.miss("Unsaved changes");
await bob.look("offline");
offline.clear();
await bob.page.context().setOffline(false);
await bob.see("the document does not exist");
await bob.look("rejected");
await bob.press("Discard");
await bob.miss("Unsaved changes");
stop.abort();
await counting;

for (const window of [ada, bob]) {
  await eventually(async () => {
    const { rows } = await admin.view("documents").list({ team });
    assert.equal(rows.filter(({ title, text }) => title !== "counter" && text === "2").length, 8);
    assert.deepEqual((await window.history()).at(-1).toSorted(), rows.map(({ title, text }) => [title, text]).toSorted());
    assert.equal(await window.page.locator('[aria-busy="true"]').count(), 0);
  });
  const history = await window.history();
  let before = new Map();
  for (const list of history) {
    const now = new Map(list);
    assert(now.size === list.length && !now.has("foreign"), `a repeated or foreign row: ${list}`);
    before.delete("doomed");
    for (const [title, text] of before) assert(Number(now.get(title)) >= Number(text), `${title} went from "${text}" to "${now.get(title)}"`);
    before = now;
  }
  console.log(`MEASURED a window showed ${new Set(history.map(String)).size} lists, all in order`);
}
await ada.look("owner");

await ada.press("Remove");
await bob.miss("Atlas");
await bob.look("removed");

// Another user signs in without a reload.
await ada.page.goto(link("cy"));
await ada.see("foreign");
for (const list of await ada.history()) assert(list.length === 1 || !new Map(list).has("foreign"), `two users' rows: ${list}`);
await ada.miss("Atlas");
await ada.press("Erase me");
await ada.see("Register");
assert.deepEqual(errors, []);
await browser.close();
process.exit(0);
