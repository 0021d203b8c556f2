// The sample account of `crates/domain/src/account.rs` and its two views, for a node with `[modules] samples = false`.
//
// It behaves like the Rust version, with two differences. Amounts are limited to 2^53 - 1 cents. `account_totals` has
// no private table, so it also lists a row for each account; `?accounts[gt]=0` leaves those out.

/** @typedef {{owner: string, currency: string, balance_cents: number, status: "open" | "closed"}} Account */
/** @typedef {{type: string, data?: object}[] | {rejection: string, detail: string}} Decision */
/** @typedef {Record<string, any>} Row */
/** @typedef {{get(key: string): any, put(row: Row): void, delete(key: string): void}} Rows */
/** @typedef {(data: any, meta: {id: string, sequence: number}, rows: Rows) => void} Handler */

const text = { type: "string" };
const cents = { type: "integer" };
const sequenceNumber = { type: "integer", minimum: 0 };
const rate = {
  description: "A rate in percent, as a decimal number of at most 18 digits.",
  type: "string",
  pattern: "^-?(0|[1-9][0-9]*)(\\.[0-9]+)?$",
  not: { pattern: "([0-9]\\.?){19}" },
};

/**
 * @param {Record<string, object>} [required]
 * @param {Record<string, object>} [optional]
 */
function object(required = {}, optional = {}) {
  return { type: "object", properties: { ...required, ...optional }, required: Object.keys(required), additionalProperties: false };
}

const opening = object({ owner: text, currency: text });
const amount = object({ amount_cents: cents });
const deposit = object({ amount_cents: cents }, { reference: { type: ["string", "null"] } });
const correction = object({ amount_cents: cents, reason: text, refers_to: sequenceNumber });

const NOT_OPEN = { rejection: "account-not-open", detail: "the account is not open" };
const ALREADY_OPEN = { rejection: "account-already-open", detail: "the account has been opened before" };
const NOT_ZERO = { rejection: "balance-not-zero", detail: "the balance must be zero before the account is closed" };
const NOT_POSITIVE = {
  rejection: "amount-not-positive",
  detail: "an amount or a rate must be above zero, and a correction must not be zero",
};
const TOO_LARGE = {
  rejection: "amount-too-large",
  detail: `the amount is too large: the balance would exceed ${Number.MAX_SAFE_INTEGER} cents`,
};

/**
 * The rejection of a credit, if there is one.
 * @param {Account} account
 * @param {number} amount_cents
 */
function checkCredit(account, amount_cents) {
  if (amount_cents <= 0) return NOT_POSITIVE;
  return Number.isSafeInteger(account.balance_cents + amount_cents) ? undefined : TOO_LARGE;
}

/**
 * The rejection of a debit, if there is one.
 * @param {Account} account
 * @param {number} amount_cents
 */
function checkDebit({ balance_cents }, amount_cents) {
  if (amount_cents <= 0) return NOT_POSITIVE;
  if (amount_cents <= balance_cents) return undefined;
  return { rejection: "insufficient-funds", detail: `the balance of ${balance_cents} cents does not cover the amount`, balance_cents };
}

/**
 * Computes interest exactly. Half a cent is rounded towards positive infinity.
 * @param {number} balance_cents It may be negative in a what-if history.
 * @param {string} rate_percent
 */
function interest(balance_cents, rate_percent) {
  const [whole, fraction = ""] = rate_percent.split(".");
  const unit = 100n * 10n ** BigInt(fraction.length);
  const dividend = 2n * BigInt(balance_cents) * BigInt(whole + fraction) + unit;
  const divisor = 2n * unit;
  return Number(dividend / divisor - (dividend % divisor < 0n ? 1n : 0n));
}

/**
 * Defines a command that requires an open account.
 * @param {string} description
 * @param {object} schema
 * @param {(account: Account, body: any, context: {sequence: number}) => Decision} decideOpen
 */
function whileOpen(description, schema, decideOpen) {
  /** @type {typeof decideOpen} */
  const decide = (account, body, context) => (account.status === "open" ? decideOpen(account, body, context) : NOT_OPEN);
  return { description, schema, decide };
}

/**
 * @param {Account} account
 * @param {{amount_cents: number}} data
 */
function credited(account, { amount_cents }) {
  return { ...account, balance_cents: account.balance_cents + amount_cents };
}

const aggregate = {
  description: "A savings account: deposits, withdrawals, premiums and interest, never below zero.",
  initial: { owner: "", currency: "", balance_cents: 0, status: "closed" },
  state: object({ owner: text, currency: text, balance_cents: cents, status: { type: "string", enum: ["open", "closed"] } }),
  justifications: { "fraud-check": 1_000, "teller-screen": 100, operator: 1_000_000 },

  rejections: {
    "account-not-open": object(),
    "account-already-open": object(),
    "amount-not-positive": object(),
    "amount-too-large": object(),
    "insufficient-funds": object({ balance_cents: cents }),
    "balance-not-zero": object(),
    "event-not-found": object({ refers_to: sequenceNumber }),
  },

  commands: {
    OpenAccount: {
      description: "Opens the account with a balance of 0.",
      schema: opening,
      decide: (_account, body, context) => (context.sequence === 0 ? [{ type: "AccountOpened", data: body }] : ALREADY_OPEN),
    },
    Deposit: whileOpen("Deposits money.", deposit, (account, { amount_cents, reference }) => {
      const data = { amount_cents, reference: reference ?? undefined };
      return checkCredit(account, amount_cents) ?? [{ type: "MoneyDeposited", data }];
    }),
    Withdraw: whileOpen("Withdraws money, up to the balance.", amount, (account, body) => {
      return checkDebit(account, body.amount_cents) ?? [{ type: "MoneyWithdrawn", data: body }];
    }),
    ReceivePremium: whileOpen("Receives a savings premium from a third party.", amount, (account, body) => {
      return checkCredit(account, body.amount_cents) ?? [{ type: "PremiumReceived", data: body }];
    }),
    CreditInterest: whileOpen("Credits interest on the balance.", object({ rate_percent: rate }), (account, { rate_percent }) => {
      if (Number(rate_percent) <= 0) return NOT_POSITIVE;
      const amount_cents = interest(account.balance_cents, rate_percent);
      if (!Number.isSafeInteger(account.balance_cents + amount_cents)) return TOO_LARGE;
      return [{ type: "InterestCredited", data: { rate_percent, amount_cents } }];
    }),
    CloseAccount: whileOpen("Closes the account permanently; its balance must be 0.", object(), (account) => {
      return account.balance_cents === 0 ? [{ type: "AccountClosed" }] : NOT_ZERO;
    }),
    Correct: whileOpen("Corrects an earlier mistake; the balance must not become negative.", correction, (account, body, context) => {
      const { amount_cents, refers_to } = body;
      if (refers_to < 1 || refers_to > context.sequence) {
        return { rejection: "event-not-found", detail: `there is no event ${refers_to} of this account`, refers_to };
      }
      const rejection = amount_cents < 0 ? checkDebit(account, -amount_cents) : checkCredit(account, amount_cents);
      return rejection ?? [{ type: "BalanceCorrected", data: body }];
    }),
  },

  events: {
    AccountOpened: { schema: opening, evolve: (account, { owner, currency }) => ({ ...account, owner, currency, status: "open" }) },
    // Version 1 had no `reference`.
    MoneyDeposited: { schema: deposit, version: 2, upcast: { 1: (old) => old }, evolve: credited },
    MoneyWithdrawn: { schema: amount, evolve: (account, data) => credited(account, { amount_cents: -data.amount_cents }) },
    PremiumReceived: { schema: amount, evolve: credited },
    InterestCredited: {
      schema: object({ rate_percent: rate, amount_cents: cents }),
      evolve: credited,
      // Keep the agreed rate, and recompute the amount from the balance.
      reconsider(account, data) {
        const amount_cents = interest(account.balance_cents, data.rate_percent);
        return Number.isSafeInteger(amount_cents) ? { ...data, amount_cents } : data;
      },
    },
    AccountClosed: { evolve: (account) => ({ ...account, status: "closed" }) },
    BalanceCorrected: { schema: correction, evolve: credited },
  },

  erase: (account) => (account.status === "open" ? { rejection: "the account is open" } : []),
};

/**
 * The handlers of all events that change a balance.
 * @param {Handler} handle It gets the change in cents, in place of the event's data.
 * @returns {Record<string, Handler>}
 */
function onBalanceChange(handle) {
  /** @type {Handler} */
  const credit = (data, meta, rows) => handle(data.amount_cents, meta, rows);
  /** @type {Handler} */
  const debit = (data, meta, rows) => handle(-data.amount_cents, meta, rows);
  return { MoneyDeposited: credit, PremiumReceived: credit, InterestCredited: credit, BalanceCorrected: credit, MoneyWithdrawn: debit };
}

const accounts = {
  description: "Every savings account: its owner, its balance, its status.",
  key: "id",
  columns: {
    id: "text",
    owner: { type: "text", searchable: true },
    currency: "text",
    balance_cents: "integer",
    status: "text",
    sequence_number: "integer",
  },
  indexes: [["owner"], ["balance_cents"]],
  on: {
    account: {
      AccountOpened({ owner, currency }, meta, rows) {
        rows.put({ id: meta.id, owner, currency, balance_cents: 0, status: "open", sequence_number: meta.sequence });
      },
      AccountClosed: (_data, meta, rows) => rows.put({ ...rows.get(meta.id), status: "closed", sequence_number: meta.sequence }),
      ...onBalanceChange((change, meta, rows) => {
        const row = rows.get(meta.id);
        rows.put({ ...row, balance_cents: row.balance_cents + change, sequence_number: meta.sequence });
      }),
    },
  },
  onErased: { account: (meta, rows) => rows.delete(meta.id) },
};

/**
 * Changes a row of `account_totals`. Deletes the row if it no longer counts any account and its `share` is null.
 * @param {Rows} rows
 * @param {string} currency
 * @param {(row: Row) => Row} change
 */
function update(rows, currency, change) {
  const old = rows.get(currency) ?? { currency, accounts: 0, balance_cents: 0, share: null };
  const row = { ...old, ...change(old) };
  if (row.accounts === 0 && row.share === null) rows.delete(currency);
  else rows.put(row);
}

/**
 * @param {Rows} rows
 * @param {string} currency
 * @param {number} count
 * @param {number} change
 */
function addToTotal(rows, currency, count, change) {
  update(rows, currency, (row) => ({ accounts: row.accounts + count, balance_cents: row.balance_cents + change }));
}

/** @param {string} id */
const shareKey = (id) => `account/${id}`;

const account_totals = {
  description: "For each currency, the number of accounts, closed ones included, and their balance.",
  key: "currency",
  columns: {
    currency: "text",
    accounts: "integer",
    balance_cents: "integer",
    // An account's currency, which later events omit, and its contribution to that currency's total.
    share: { type: "json", nullable: true, hidden: true },
  },
  on: {
    account: {
      AccountOpened({ currency }, meta, rows) {
        update(rows, shareKey(meta.id), () => ({ share: { currency, cents: 0 } }));
        addToTotal(rows, currency, 1, 0);
      },
      ...onBalanceChange((change, meta, rows) => {
        const row = rows.get(shareKey(meta.id));
        rows.put({ ...row, share: { ...row.share, cents: row.share.cents + change } });
        addToTotal(rows, row.share.currency, 0, change);
      }),
    },
  },
  onErased: {
    account(meta, rows) {
      const share = rows.get(shareKey(meta.id))?.share;
      if (!share) return;
      update(rows, shareKey(meta.id), () => ({ share: null }));
      addToTotal(rows, share.currency, -1, -share.cents);
    },
  },
};

export default { api: 3, aggregates: { account: aggregate }, views: { accounts, account_totals } };
