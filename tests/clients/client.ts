// Uses the types that openapi-typescript generates against the node whose URL is the argument.
// `tsc` fails on a `@ts-expect-error` whose line compiles.

import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

const client = createClient<paths>({ baseUrl: process.argv[2] });
const path = { id: "auth0|ada+shop@example.com" };
const DEPOSIT = "/v1/aggregates/account/{id}/commands/Deposit";

async function account(): Promise<void> {
  await client.POST("/v1/aggregates/account/{id}/commands/OpenAccount", {
    params: { path, header: { "If-None-Match": "*" } },
    body: { owner: "ada", currency: "EUR" },
  });
  const deposit = await client.POST(DEPOSIT, {
    params: { path, header: { "Idempotency-Key": '"pay-1"', Prefer: "return=representation" } },
    body: { amount_cents: 5 },
  });
  assert(deposit.data, JSON.stringify(deposit.error));
  const [stored] = deposit.data.events;
  assert(stored.type === "MoneyDeposited");
  assert.equal(stored.data?.amount_cents satisfies number | undefined, 5);
  const after = deposit.data.position;

  const read = await client.GET("/v1/aggregates/account/{id}", { params: { path, query: { after } } });
  assert(read.data);
  assert.equal(read.data.state.balance_cents satisfies number, 5);
  assert.equal(read.data.state.status satisfies "open" | "closed", "open");

  const { error } = await client.POST("/v1/aggregates/account/{id}/commands/Withdraw", {
    params: { path },
    body: { amount_cents: 6 },
  });
  assert(error?.code === "command-rejected");
  // @ts-expect-error: not every rejection has a balance
  error.balance_cents;
  assert(error.rejection === "insufficient-funds");
  assert.equal(error.balance_cents satisfies number, 5);

  const history = await client.GET("/v1/aggregates/account/{id}/events", { params: { path } });
  const opened = history.data?.[0];
  assert(opened?.type === "AccountOpened");
  assert.equal(opened.data.owner satisfies string, "ada");
  // @ts-expect-error: a field of another event
  opened.data.amount_cents;

  const whatIf = await client.POST("/v1/aggregates/account/{id}/what-if", {
    params: { path },
    body: { insert: [{ after_sequence: 1, type: "MoneyDeposited", data: { amount_cents: 2 } }] },
  });
  assert.equal(whatIf.data?.hypothetical.balance_cents, 7);

  for (const [least, balances] of [[5, [5]], [6, []]] as const) {
    const page = await client.GET("/v1/views/accounts", {
      params: { query: { "balance_cents[gte]": least, "currency[in]": ["USD", "EUR"], after, wait: "5s" } },
    });
    assert.deepEqual(page.data?.rows.map((row): number => row.balance_cents), balances);
  }
  const unsent = await client.GET("/v1/views/prescriptions", { params: { query: { "pharmacy[is]": "null" } } });
  assert.deepEqual(unsent.data?.rows, []);

  const untyped = await client.POST("/v1/aggregates/{type}/{id}/commands/{command}", {
    params: { path: { ...path, type: "account", command: "Deposit" } },
    body: { amount_cents: 1 },
  });
  assert.equal(untyped.data?.sequence_number, 3);
}

// The node also refuses the requests that fail to type-check.
async function mistakes(): Promise<void> {
  const replies = [
    // @ts-expect-error: the amount is a number
    await client.POST(DEPOSIT, { params: { path }, body: { amount_cents: "5" } }),
    // @ts-expect-error: the amount is required
    await client.POST(DEPOSIT, { params: { path }, body: { reference: "x" } }),
    // @ts-expect-error: the column holds numbers
    await client.GET("/v1/views/accounts", { params: { query: { "balance_cents[lt]": "much" } } }),
  ];
  assert.deepEqual(replies.map((reply) => reply.response.status), [400, 400, 400]);
}

async function parcel(): Promise<void> {
  const BOOK = "/v1/aggregates/parcel/{id}/commands/Book";
  const least = {
    speed: "express",
    payment: { method: "card", last_digits: "4242" },
    route: { via: { hub: "north", then: "direct" } },
    extra: { any: [1, null] },
    handover: "locker",
    at: { number: 7 },
  } satisfies components["schemas"]["parcel.command.Book"];
  // @ts-expect-error: a locker has no street
  ({ ...least, at: { street: "Main" } }) satisfies components["schemas"]["parcel.command.Book"];
  const booked = await client.POST(BOOK, {
    params: { path },
    body: { ...least, labels: { copies: 2, side: "up" }, cents_by_zone: { 1: 490 }, contents: ["tea", ["cup"]] },
  });
  assert(booked.data, JSON.stringify(booked.error));

  const query = { after: booked.data.position };
  const read = await client.GET("/v1/aggregates/parcel/{id}", { params: { path, query } });
  assert.equal(read.data?.state.state satisfies "unwatched" | "watched" | undefined, "unwatched");
  const booking = read.data?.state.booking;
  assert(booking?.handover === "locker" && booking.payment.method === "card");
  assert.equal(booking.at.number satisfies number, 7);
  assert.equal(booking.payment.last_digits satisfies string, "4242");
  assert.equal(booking.cents_by_zone?.[1] satisfies number | undefined, 490);
  assert.deepEqual([booking.pieces, booking.extra], [1, least.extra]);

  const { error } = await client.POST(BOOK, { params: { path }, body: { ...least, size: { grams: 40_000 } } });
  assert(error?.code === "command-rejected" && error.rejection === "too-heavy");
  assert.equal(error.grams satisfies number, 40_000);
}

await account();
await mistakes();
await parcel();
