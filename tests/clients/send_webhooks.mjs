// Sends webhooks that the providers' own libraries have signed or verified. Arguments: the inboxes' URL and the secret.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { sign } from "@octokit/webhooks-methods";
// oxlint-disable-next-line import/no-unassigned-import -- It installs the adapter.
import "@shopify/shopify-api/adapters/web-api";
import { ApiVersion, shopifyApi } from "@shopify/shopify-api";
import { Webhook } from "standardwebhooks";
import Stripe from "stripe";

const [url, secret] = process.argv.slice(2);
const OTHER_SECRET = "whsec_YW5vdGhlciBzZWNyZXQgb2YgdGhlc2UgdGVzdHM=";
// Reserializing would change these bytes, so the signature must be checked on the raw body.
const payload = '{\r\n  "amount" : 1.0, "note": "Zoë \\u00e9 \\/ 🧾"\n}\n';

/** @type {Record<string, (key: string) => Promise<Record<string, string>>>} */
const signers = {
  stripe: async (key) => ({ "Stripe-Signature": Stripe.webhooks.generateTestHeaderString({ payload, secret: key }) }),
  github: async (key) => ({ "X-Hub-Signature-256": await sign(key, payload) }),
  async standard(key) {
    const now = new Date();
    const signature = new Webhook(key).sign("m", now, payload);
    return { "webhook-id": "m", "webhook-timestamp": String(Math.floor(now.getTime() / 1000)), "webhook-signature": signature };
  },
  async svix(key) {
    const headers = Object.entries(await signers.standard(key));
    return Object.fromEntries(headers.map(([name, value]) => [name.replace("webhook-", "svix-"), value]));
  },
  // Shopify's library cannot sign, only verify.
  async shopify(key) {
    const headers = {
      "X-Shopify-Hmac-Sha256": createHmac("sha256", key).update(payload).digest("base64"),
      "X-Shopify-Topic": "orders/paid",
      "X-Shopify-Shop-Domain": "shop.example",
      "X-Shopify-API-Version": ApiVersion.July25,
      "X-Shopify-Webhook-Id": "m",
    };
    const api = shopifyApi({ apiKey: "k", apiSecretKey: key, hostName: "localhost", apiVersion: ApiVersion.July25, isEmbeddedApp: false });
    assert.ok((await api.webhooks.validate({ rawBody: payload, rawRequest: new Request(url, { headers }) })).valid);
    return headers;
  },
};

/**
 * @param {string} inbox
 * @param {Record<string, string>} headers
 * @returns {Promise<string | number>} The command's outcome, or the status of a problem.
 */
async function send(inbox, headers, body = payload) {
  const response = await fetch(url + inbox, { method: "POST", body, headers: { "Content-Type": "application/json", Delivery: "1", ...headers } });
  const reply = await response.json();
  if (response.status === 503 || response.status === 504) return send(inbox, headers, body);
  return response.ok ? reply.results[0].commands[0].outcome : response.status;
}

for (const [inbox, signer] of Object.entries(signers)) {
  const headers = await signer(secret);
  const outcomes = [
    await send(inbox, {}),
    await send(inbox, await signer(OTHER_SECRET)),
    await send(inbox, headers, payload.trim()),
    await send(inbox, headers),
    await send(inbox, await signer(secret)),
    await send(inbox, { ...headers, Delivery: "2" }),
    await send(inbox, { ...headers, Delivery: "3", Topic: "Remind" }),
  ];
  assert.deepEqual([inbox, ...outcomes], [inbox, 401, 401, 401, "accepted", "accepted", 409, "accepted"]);
}

const timestamp = Math.floor(Date.now() / 1000);
/** @param {object} options */
const stripe = (options) => Stripe.webhooks.generateTestHeaderString({ payload, secret, timestamp, ...options });
assert.equal(await send("stripe", { "Stripe-Signature": stripe({ timestamp: timestamp - 400 }) }), 401);
assert.equal(await send("stripe", { "Stripe-Signature": stripe({ scheme: "v0" }) }), 401);
const underTwoSecrets = `${stripe({ secret: OTHER_SECRET })},${stripe({}).split(",")[1]}`;
Stripe.webhooks.signature.verifyHeader(payload, underTwoSecrets, secret);
assert.equal(await send("stripe", { "Stripe-Signature": underTwoSecrets }), "accepted");
