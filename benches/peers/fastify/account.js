// The benchmark's bank account, implemented with Fastify and PostgreSQL. A command is one prepared statement: one round
// trip and one commit.
// Arguments: the loopback port to listen on, and the size of the connection pool. The environment variables PGHOST,
// PGPORT and PGUSER select the database.

import { readFileSync } from "node:fs";
import Fastify from "fastify";
import pg from "pg";

/** @import { FastifyReply, FastifyRequest } from "fastify" */
/** @typedef {{sequence_number: string, position: string}} Stored */

const ACCOUNT = "/v1/aggregates/account/:id";
const EVENT_BYTES = 100;

/** @param {string} name */
const sql = (name) => readFileSync(new URL(`${name}.sql`, import.meta.url), "utf8");
const statements = { open: sql("open"), change: sql("change"), read: sql("read") };
const pool = new pg.Pool({ max: Number(process.argv[3]), idleTimeoutMillis: 0 });
const app = Fastify();

/** @param {keyof typeof statements} name @param {unknown[]} values @returns {Promise<any>} */
const firstRow = async (name, ...values) => (await pool.query({ name, text: statements[name], values })).rows[0];

/** @param {string} type @param {string} id @param {number} amount */
const record = (type, id, amount) => Buffer.from(JSON.stringify({ type, id, amount }).padEnd(EVENT_BYTES));

/** @param {Record<string, object>} properties */
const withBody = (properties) => ({ schema: { body: { type: "object", properties, required: Object.keys(properties) } } });

/** @param {FastifyReply} reply @param {string} rejection */
const reject = (reply, rejection) => reply.code(422).send({ code: "command-rejected", rejection });

/** @param {FastifyReply} reply @param {string} id @param {string} type @param {Stored} stored */
function confirm(reply, id, type, stored) {
  const sequence_number = Number(stored.sequence_number);
  const position = `0:${stored.position}`;
  return reply
    .code(sequence_number === 1 ? 201 : 200)
    .headers({ etag: `"${sequence_number}"`, "phalanx-position": position })
    .send({ aggregate_type: "account", aggregate_id: id, sequence_number, position, events: [{ type, sequence_number }] });
}

/** @param {FastifyRequest<{Params: {id: string}, Body: {owner: string, currency: string}}>} request @param {FastifyReply} reply */
async function open({ params: { id }, body }, reply) {
  const stored = await firstRow("open", id, body.owner, body.currency, record("AccountOpened", id, 0));
  return stored ? confirm(reply, id, "AccountOpened", stored) : reject(reply, "account-already-open");
}

/**
 * @param {string} type
 * @param {1 | -1} sign
 * @returns {(request: FastifyRequest<{Params: {id: string}, Body: {amount_cents: number}}>, reply: FastifyReply) => Promise<unknown>}
 */
function changeBalance(type, sign) {
  return async ({ params: { id }, body: { amount_cents } }, reply) => {
    if (amount_cents <= 0) return reject(reply, "amount-not-positive");
    const stored = await firstRow("change", id, sign * amount_cents, type, record(type, id, amount_cents));
    if (stored) return confirm(reply, id, type, stored);
    return reject(reply, (await firstRow("read", id)) ? "insufficient-funds" : "account-not-open");
  };
}

/** @param {FastifyRequest<{Params: {id: string}}>} request @param {FastifyReply} reply */
async function read({ params: { id } }, reply) {
  const row = await firstRow("read", id);
  if (!row) return reply.code(404).send({ code: "aggregate-not-found" });
  const state = { owner: row.owner, currency: row.currency, balance_cents: Number(row.balance_cents), status: "open" };
  return reply
    .header("etag", `"${row.sequence_number}"`)
    .send({ aggregate_type: "account", aggregate_id: id, sequence_number: Number(row.sequence_number), state });
}

const amount = withBody({ amount_cents: { type: "integer" } });
app.post(`${ACCOUNT}/commands/OpenAccount`, withBody({ owner: { type: "string" }, currency: { type: "string" } }), open);
app.post(`${ACCOUNT}/commands/Deposit`, amount, changeBalance("MoneyDeposited", 1));
app.post(`${ACCOUNT}/commands/Withdraw`, amount, changeBalance("MoneyWithdrawn", -1));
app.get(ACCOUNT, read);

await pool.query(sql("schema"));
await app.listen({ host: "127.0.0.1", port: Number(process.argv[2]) });
