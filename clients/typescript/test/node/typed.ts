// `run` must compile and pass against the stock node. Each marked line in `mistakes` must be a type error.

import { type Accepted, type Client, type CommandReply, NotAppliedError, type QueueStore, type SendResult, type WithBigInt, connect } from "phalanx-client";
import type { paths as Api } from "./api.js";

/** Checks the types at compile time, and the values at run time. */
function same<T>(actual: T, expected: T): void {
  if (String(actual) !== String(expected)) throw new Error(`${actual} is not ${expected}`);
}

export async function run(urls: string): Promise<void> {
  const db = connect<Api>({ urls });
  const [a, b] = [db.aggregate("account", "acme!a"), db.aggregate("account", "acme!b")];
  for (const account of [a, b]) await account.send("OpenAccount", { owner: "ada", currency: "EUR" }, { ifMatch: 0 });

  await db.aggregate("clerk", "cy").send("Hire");
  same<(string | undefined)[]>([await db.holder("clerk", "badge", "CY"), await db.holder("clerk", "badge", "cy")], ["cy", undefined]);

  const deposit = await a.send("Deposit", { amount_cents: 50 }, { state: true, eventData: true, occurredAt: new Date() });
  const stored = deposit.ok ? deposit.events[0] : undefined;
  same<number | undefined>(stored?.type === "MoneyDeposited" ? stored.data?.amount_cents : undefined, 50);
  same<number | undefined>(deposit.ok ? deposit.state?.balance_cents : undefined, 50);
  const dry = await a.send("Deposit", { amount_cents: 1 }, { dryRun: true });
  const read = await a.read();
  same<"open" | "closed" | undefined>(read?.state.status, "open");
  same(dry.ok ? dry.version : "rejected", read?.version);

  const withdrawal = await a.send("Withdraw", { amount_cents: 51 });
  same<number>(!withdrawal.ok && withdrawal.rejection.code === "insufficient-funds" ? withdrawal.rejection.balance_cents : 0, 50);
  const closing = await a.send("CloseAccount");
  same(!closing.ok && closing.rejection.code === "balance-not-zero", true);

  const moved = await db.transaction("MoveMoney", { from: "acme!a", to: "acme!b", amount_cents: 20 });
  same(moved.ok ? moved.results.length : 0, 2);
  const list = await db.transaction([
    { type: "account", id: "acme!b", ifMatch: (await b.read())?.version ?? 0 },
    { type: "account", id: "acme!a", command: "Withdraw", body: { amount_cents: 31 } },
  ]);
  same(!list.ok && list.rejection.code === "insufficient-funds" ? [list.rejection.index, list.rejection.balance_cents] : [], [1, 30]);

  const move = (from: string, to: string, amount_cents: number) => ({ name: "MoveMoney" as const, body: { from, to, amount_cents } });
  const moves = await db.batchTransactions([move("acme!a", "acme!b", 1), move("acme!b", "acme!a", 1), move("acme!a", "acme!b", 31), move("acme!b", "acme!a", 1)]);
  same(
    moves.map((it) => (it.status === "accepted" ? it.results.length : it.status === "rejected" ? it.rejection.code : it.error.code)),
    [2, 2, "insufficient-funds", "skipped"],
  );

  const results = await db.batch([
    { type: "account", id: "acme!a", command: "CloseAccount" },
    { type: "account", id: "acme!a", command: "Deposit", body: { amount_cents: 1 } },
    { type: "order", id: "o", command: "CreateOrder", body: { customer: "ada" }, ifMatch: 0 },
  ]);
  same(results.map((result) => result.status), ["rejected", "not_applied", "accepted"]);

  const page = await db.view("accounts").list({ "balance_cents[gte]": 20, "id[in]": ["acme!a", "acme!b"], sort: "-balance_cents" });
  same<number[]>(page.rows.map((row) => row.balance_cents), [30, 20]);
  const accounts = db.view("accounts");
  const where = [{ "id[any]": ["acme!a", "acme!b"] }, { "owner[match]": "ad" }];
  const [group] = (await accounts.group({ where, by: ["currency"], select: ["count", "sum:balance_cents", "max:id"] })).groups;
  if (!group) throw new Error("there is no group");
  same<[string, number, number | null, string | null]>([group.by.currency, group.count, group.sum.balance_cents, group.max.id], ["EUR", 2, 50, "acme!b"]);
  same<number | undefined>((await accounts.group()).groups[0]?.count, 2);
  const owners = await accounts.group({ select: ["distinct:owner"], having: ["count:gte:2", "sum:balance_cents:eq:50"] });
  same<number[]>(owners.groups.map(({ distinct }) => distinct.owner), [1]);
  const days = await db.view("maintenance_jobs").group({ by: ["start:day"], zone: "Europe/Berlin" });
  same<(string | null)[]>(days.groups.map(({ by }) => by.start), []);
  const walk = await accounts.walk({ edge: ["id", "owner"], from: "acme!a" }, { maxLagMs: 60_000 });
  same<[string, number][]>(walk.rows.map((edge) => [edge.owner, edge["_depth"]]), [["ada", 1]]);
  same(await new Response(await accounts.csv({ where, fields: ["id"] })).text(), "id\r\nacme!a\r\nacme!b\r\n");

  const row = await db.view("accounts").get("acme!a");
  same((await a.send("Deposit", { amount_cents: 1 }, { ifMatch: row })).ok, true);
  const stale = await a.send("Deposit", { amount_cents: 1 }, { ifMatch: row }).catch((error: unknown) => error);
  same(stale instanceof NotAppliedError && stale.code, "sequence-mismatch");

  const fromForm: string = (await a.read())?.version ?? "";
  same((await a.send("Deposit", { amount_cents: 1 }, { ifMatch: fromForm, dryRun: true })).ok, true);
  const first = await db.view("accounts").list({ limit: 1 });
  same((await db.view("accounts").list({ limit: 1, cursor: first.next_cursor })).rows[0]?.id, "acme!b");

  const changes = db.view("accounts").changes({ where: { id: "acme!b" } });
  same((await changes.next()).value?.kind, "reset");
  await a.send("Deposit", { amount_cents: 1 });
  await b.schedule("Deposit", { amount_cents: 1 }, { delayMs: 1 });
  for await (const change of changes) {
    same(change.kind === "change" && change.rows[0]?.key, "acme!b");
    break;
  }
  for await (const rows of db.view("accounts").live({ id: "acme!b" })) {
    same<number | undefined>(rows[0]?.balance_cents, 21);
    break;
  }
  for await (const event of db.events({ aggregateType: "account" })) {
    same<string>(event.type === "AccountOpened" ? event.data.owner : "", "ada");
    break;
  }

  const schedule = () => a.schedule("Deposit", { amount_cents: 1 }, { delayMs: 3_600_000, key: "later" });
  const scheduled = await schedule();
  await fetch(`${urls}/v1/scheduled/${encodeURIComponent(scheduled.schedule_id)}`, { method: "DELETE" });
  same([scheduled.cancelled, (await schedule()).cancelled], [undefined, true]);

  const exact = connect<WithBigInt<Api>>({ urls, bigint: true, positions: db.exportPositions() });
  await exact.aggregate("account", "acme!b").send("Deposit", { amount_cents: 2n ** 53n });
  same<number | bigint | undefined>((await exact.view("accounts").get("acme!b"))?.balance_cents, 2n ** 53n + 21n);

  const untyped = connect({ urls });
  same((await untyped.aggregate("order", "o").send("Cancel", { reason: "late" })).ok, true);
  same<unknown>((await untyped.view("orders").list({ customer: "ada", cursor: page.next_cursor })).rows[0]?.status, "cancelled");
}

/** What compiled before the events of a result had types. */
export function untypedEvents<A, T extends string>(reply: Accepted & CommandReply, result: SendResult<Api, "account">, generic: SendResult<A, T>): unknown[] {
  const results: [SendResult<Api, "account">, SendResult<A, T>, SendResult<unknown, string>] = [reply, reply, reply];
  const replies: (CommandReply | false)[] = [result.ok && result, generic.ok && generic];
  return [results, replies, result.ok && result.events.some((it) => it.type === "OfALaterDeployment")];
}

export async function mistakes(db: Client<Api>, exact: Client<WithBigInt<Api>>, store: QueueStore): Promise<void> {
  const account = db.aggregate("account", "a");
  // @ts-expect-error: no such type
  db.aggregate("acount", "a");
  // @ts-expect-error: a placeholder of the untyped routes
  db.aggregate("{type}", "a");
  // @ts-expect-error: a command of another type
  await account.send("Pay", {});
  // @ts-expect-error: the amount is a number
  await account.send("Deposit", { amount_cents: "5" });
  // @ts-expect-error: the body is required
  await account.send("Deposit");
  // @ts-expect-error: no such field
  await account.send("Deposit", { amount_cents: 5, note: "x" });

  const result = await account.send("Withdraw", { amount_cents: 5 });
  // @ts-expect-error: it may be rejected
  void result.position;
  if (!result.ok) {
    // @ts-expect-error: not every rejection has a balance
    void result.rejection.balance_cents;
    // @ts-expect-error: a rejection of another type
    void (result.rejection.code === "order-empty");
  }
  // @ts-expect-error: a field of another state
  void (await account.read())?.state.lines;

  // @ts-expect-error: no such view
  db.view("acounts");
  // @ts-expect-error: the column holds numbers
  await db.view("accounts").list({ "balance_cents[lt]": "much" });
  // @ts-expect-error: no such column
  db.view("accounts").live({ colour: "red" });
  // @ts-expect-error: no such column
  void (await db.view("accounts").get("a"))?.colour;
  // @ts-expect-error: it may be a bigint
  (await exact.view("accounts").get("a"))?.balance_cents.toFixed();

  const accounts = db.view("accounts");
  // @ts-expect-error: no such column
  await accounts.list([{ owner: "ada" }, { colour: "red" }]);
  // @ts-expect-error: a list has no groups
  await accounts.list({ "group[by]": ["owner"] });
  // @ts-expect-error: only a time has buckets
  await accounts.group({ by: ["owner:day"] });
  // @ts-expect-error: a text has no sum
  await accounts.group({ select: ["sum:owner"] });
  // @ts-expect-error: no such operator
  await accounts.group({ having: ["count:above:2"] });
  // @ts-expect-error: groups have no pages
  await accounts.group({ where: { cursor: "c" } });
  // @ts-expect-error: no such column
  await accounts.walk({ edge: ["id", "colour"], from: "a" });
  for (const group of (await accounts.group({ by: ["owner"], select: ["sum:balance_cents"] })).groups) {
    // @ts-expect-error: not selected
    void group.count;
    // @ts-expect-error: not grouped by
    void group.by.currency;
    // @ts-expect-error: it may be null
    group.sum.balance_cents.toFixed();
  }
  // @ts-expect-error: it may be a bigint
  (await exact.view("accounts").group({ select: ["sum:balance_cents"] })).groups[0]?.sum.balance_cents?.toFixed();

  // @ts-expect-error: no such transaction
  await db.transaction("MoveAll", {});
  // @ts-expect-error: the payee is required
  await db.transaction("MoveMoney", { from: "a", amount_cents: 1 });
  // @ts-expect-error: no such transaction in a batch
  await db.batchTransactions([{ name: "MoveAll", body: {} }]);
  // @ts-expect-error: the payee is required in a batch
  await db.batchTransactions([{ name: "MoveMoney", body: { from: "a", amount_cents: 1 } }]);
  // @ts-expect-error: neither a command nor a condition
  await db.transaction([{ type: "account", id: "a" }]);
  // @ts-expect-error: a command of another type
  const [first] = await db.batch([{ type: "order", id: "o", command: "Deposit", body: { amount_cents: 1 } }]);
  // @ts-expect-error: the type has no such unique function
  await db.holder("clerk", "email", "cy@example.com");
  // @ts-expect-error: an unknown outcome is neither true nor false
  void first?.ok;
  // @ts-expect-error: the body of another command
  await db.queue({ principal: "ada", store }).add({ type: "account", id: "a", command: "Deposit", body: { owner: "ada" } });
  for await (const event of db.events({ aggregateType: "account" })) {
    // @ts-expect-error: a field of another event
    if (event.type === "AccountOpened") void event.data.amount_cents;
  }
}

/** Compiled only. The test deploys the view `sales`, whose link `buyer` leads to `accounts`. */
export async function links(db: Client<Api>): Promise<void> {
  const sales = db.view("sales");
  const where = { "buyer.balance_cents[gt]": 0, "id[ne]": "a" };
  const { groups } = await sales.group({ where, by: ["buyer.owner", "at:quarter"], select: ["max:buyer.balance_cents"] });
  for (const { by, max } of groups) {
    same<[string | null, string, number | null]>([by["buyer.owner"], by.at, max["buyer.balance_cents"]], ["ada", "", 0]);
    // @ts-expect-error: the linked row may be missing
    by["buyer.owner"].trim();
  }
  await sales.group({ where: [{ "buyer.owner[is]": "null" }, { id: "a" }], having: ["distinct:buyer.owner:eq:0"] });
  // @ts-expect-error: the linked view has no such column
  await sales.group({ where: { "buyer.colour": "red" } });
  // @ts-expect-error: the column is a number
  await sales.group({ where: { "buyer.balance_cents": "many" } });
  // @ts-expect-error: only a grouping can filter by a link
  await sales.list({ "buyer.owner": "ada" });
}
