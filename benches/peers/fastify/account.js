// The benchmark's bank account, implemented with Fastify and PostgreSQL. A command or a transfer is one prepared
// statement and one commit, also within a batch.
// Arguments: the loopback port to listen on, and the size of the connection pool. The environment variables PGHOST,
// PGPORT and PGUSER select the database.

import { readFileSync } from "node:fs";
import Fastify from "fastify";
import pg from "pg";

/** @import { FastifyReply, FastifyRequest } from "fastify" */
/** @typedef {pg.Pool | pg.PoolClient} Database */
/** @typedef {{sequence_number: string, position: string}} Stored */
/** @typedef {{status: number, body: Record<string, unknown>}} Result */

const ACCOUNT = "/v1/aggregates/account/:id";
const EVENT_BYTES = 100;
/** The SQLSTATE of PL/pgSQL's `RAISE`, with which `move_money` rejects a transfer. */
const RAISE_EXCEPTION = "P0001";

/** @param {string} name */
const sql = (name) => readFileSync(new URL(`${name}.sql`, import.meta.url), "utf8");
const statements = { open: sql("open"), change: sql("change"), transfer: sql("transfer"), read: sql("read") };
const pool = new pg.Pool({ max: Number(process.argv[3]), idleTimeoutMillis: 0, pipeline: true });
const app = Fastify();

/** @param {Database} db @param {keyof typeof statements} name @param {unknown[]} values @returns {Promise<any[]>} */
const rows = async (db, name, ...values) => (await db.query({ name, text: statements[name], values })).rows;

/** @param {string} type @param {string} id @param {number} amount */
const record = (type, id, amount) => Buffer.from(JSON.stringify({ type, id, amount }).padEnd(EVENT_BYTES));

/** @param {string} rejection @returns {Result} */
const rejected = (rejection) => ({ status: 422, body: { code: "command-rejected", rejection } });

/** @param {string} id @param {string} type @param {Stored} stored @returns {Result} */
function accepted(id, type, stored) {
  const sequence_number = Number(stored.sequence_number);
  const position = `0:${stored.position}`;
  const body = { aggregate_type: "account", aggregate_id: id, sequence_number, position, events: [{ type, sequence_number }] };
  return { status: sequence_number === 1 ? 201 : 200, body };
}

/** @param {FastifyReply} reply @param {Result} result */
function send(reply, { status, body }) {
  if (body.sequence_number) reply.header("etag", `"${body.sequence_number}"`);
  if (body.position) reply.header("phalanx-position", body.position);
  return reply.code(status).send(body);
}

/** @param {Database} db @param {string} id @param {{owner: string, currency: string}} body */
async function open(db, id, { owner, currency }) {
  const [stored] = await rows(db, "open", id, owner, currency, record("AccountOpened", id, 0));
  return stored ? accepted(id, "AccountOpened", stored) : rejected("account-already-open");
}

/**
 * @param {string} type
 * @param {1 | -1} sign
 * @returns {(db: Database, id: string, body: {amount_cents: number}) => Promise<Result>}
 */
function changeBalance(type, sign) {
  return async (db, id, { amount_cents }) => {
    if (amount_cents <= 0) return rejected("amount-not-positive");
    const [stored] = await rows(db, "change", id, sign * amount_cents, type, record(type, id, amount_cents));
    if (stored) return accepted(id, type, stored);
    const [account] = await rows(db, "read", id);
    return rejected(account ? "insufficient-funds" : "account-not-open");
  };
}
const deposit = changeBalance("MoneyDeposited", 1);

/** @param {Database} db @param {{from: string, to: string, amount_cents: number}} body @returns {Promise<Result>} */
async function transfer(db, { from, to, amount_cents }) {
  if (amount_cents <= 0) return rejected("amount-not-positive");
  const records = [record("MoneyWithdrawn", from, amount_cents), record("MoneyDeposited", to, amount_cents)];
  try {
    const [withdrawn, deposited] = await rows(db, "transfer", from, to, amount_cents, ...records);
    const results = [accepted(from, "MoneyWithdrawn", withdrawn).body, accepted(to, "MoneyDeposited", deposited).body];
    return { status: 200, body: { position: results[1].position, results } };
  } catch (error) {
    if (error instanceof pg.DatabaseError && error.code === RAISE_EXCEPTION) return rejected(error.message);
    throw error;
  }
}

/** @param {unknown} error @returns {Result} */
const failed = (error) => ({ status: 500, body: { code: "internal", detail: String(error) } });

/**
 * Pipelines deposits or transfers on one connection. `pg` ends each statement with a Sync, so each commits alone.
 * @param {FastifyRequest<{Body: {commands?: any[], transactions?: any[]}}>} request
 */
async function batch({ body: { commands, transactions = [] } }) {
  const db = await pool.connect();
  try {
    // One write to the socket for the whole batch, instead of one for each item.
    db.connection.stream.cork();
    const results = commands?.map((it) => deposit(db, it.aggregate_id, it.body)) ?? transactions.map((it) => transfer(db, it.body));
    db.connection.stream.uncork();
    return { results: await Promise.all(results.map((result) => result.catch(failed))) };
  } finally {
    db.release();
  }
}

/** @param {FastifyRequest<{Params: {id: string}}>} request @param {FastifyReply} reply */
async function read({ params: { id } }, reply) {
  const [row] = await rows(pool, "read", id);
  if (!row) return reply.code(404).send({ code: "aggregate-not-found" });
  const state = { owner: row.owner, currency: row.currency, balance_cents: Number(row.balance_cents), status: "open" };
  return reply
    .header("etag", `"${row.sequence_number}"`)
    .send({ aggregate_type: "account", aggregate_id: id, sequence_number: Number(row.sequence_number), state });
}

/** @param {Record<string, object>} properties */
const object = (properties) => ({ type: "object", properties, required: Object.keys(properties) });

/** @param {string} name @param {Record<string, object>} properties */
const listOf = (name, properties) => object({ [name]: { type: "array", maxItems: 1000, items: object(properties) } });

/** @param {string} name @param {object} body @param {(db: Database, id: string, body: any) => Promise<Result>} run */
function command(name, body, run) {
  /** @param {FastifyRequest<{Params: {id: string}}>} request @param {FastifyReply} reply */
  const handler = async (request, reply) => send(reply, await run(pool, request.params.id, request.body));
  app.post(`${ACCOUNT}/commands/${name}`, { schema: { body } }, handler);
}

const string = { type: "string" };
const amount = object({ amount_cents: { type: "integer" } });
const move = object({ from: string, to: string, ...amount.properties });
const deposits = listOf("commands", { aggregate_type: { const: "account" }, aggregate_id: string, command: { const: "Deposit" }, body: amount });
const transfers = listOf("transactions", { name: { const: "MoveMoney" }, body: move });

command("OpenAccount", object({ owner: string, currency: string }), open);
command("Deposit", amount, deposit);
command("Withdraw", amount, changeBalance("MoneyWithdrawn", -1));
app.post("/v1/transactions/MoveMoney", { schema: { body: move } }, async (request, reply) =>
  send(reply, await transfer(pool, /** @type {any} */ (request.body))),
);
app.post("/v1/commands", { schema: { body: { type: "object", maxProperties: 1, anyOf: [deposits, transfers] } } }, batch);
app.get(ACCOUNT, read);

await pool.query(sql("schema"));
await pool.query(sql("move_money"));
await app.listen({ host: "127.0.0.1", port: Number(process.argv[2]) });
