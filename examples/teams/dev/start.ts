// Runs a development node, the provider's stand-in and the front end, all on loopback.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";
import { createServer } from "vite";
import { Provider } from "./provider.js";
import { writeSettings } from "./settings.js";

const HOST = "127.0.0.1";
const { API_PORT = "8080", PROVIDER_PORT = "8090", WEB_PORT = "5173" } = process.env;
const apiUrl = `http://${HOST}:${API_PORT}`;
const providerUrl = `http://${HOST}:${PROVIDER_PORT}`;

const { config, policy, tokens, ...secrets } = writeSettings(".phalanx/settings", providerUrl);
const { admin, ...users } = tokens;

const provider = new Provider({ ...secrets, webhookUrl: `${apiUrl}/v1/inbox/provider` });
await once(provider.server.listen(Number(PROVIDER_PORT), HOST), "listening");

const proxy = { "/v1": { target: apiUrl } };
const web = await createServer({ root: "web", server: { host: HOST, port: Number(WEB_PORT), strictPort: true, proxy } });
await web.listen();

const flags = ["--listen", API_PORT, "--config", config, "--policy", policy, "--types", "web/api.ts", ...process.argv.slice(2)];
const node = spawn("phalanx", ["dev", "src/teams.ts", ...flags], { stdio: "inherit" });
node.on("exit", (code) => process.exit(code ?? 1));
process.on("exit", () => node.kill());

const headers = { Authorization: `Bearer ${admin}` };
const isDeployed = (): Promise<boolean> => fetch(`${apiUrl}/v1/views/teams`, { headers }).then((reply) => reply.ok, () => false);
while (!(await isDeployed())) await setTimeout(200);

console.log("\nTo sign in, open each link in a separate window:");
for (const [user, token] of Object.entries(users)) console.log(`  http://${HOST}:${WEB_PORT}/#${new URLSearchParams({ user, token })}`);
console.log(`Refund a part of the last charge:
  curl -H 'Authorization: Bearer ${secrets.apiKey}' -d amount=300 ${providerUrl}/v1/refunds
Revenue by month; the same token opens the console:
  curl -gH 'Authorization: Bearer ${admin}' '${apiUrl}/v1/views/invoices?group[by]=month&group[select]=sum:revenue'`);
