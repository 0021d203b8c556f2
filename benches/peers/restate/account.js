// The benchmark's bank account, implemented as a virtual object with Restate's TypeScript SDK.
// Its one argument is the loopback port to listen on.

import { createServer } from "node:http2";
import { createEndpointHandler, handlers, object, TerminalError } from "@restatedev/restate-sdk";

/** @import { ObjectContext, ObjectSharedContext } from "@restatedev/restate-sdk" */
/** @typedef {{owner: string, currency: string, balance_cents: number, sequence_number: number}} Account */
/** @typedef {{account: Account}} State */
/** @typedef {{amount_cents: number}} Amount */

/** @param {string} code */
const rejection = (code) => new TerminalError(code, { errorCode: 422 });

/**
 * @param {1 | -1} sign
 * @returns {(context: ObjectContext<State>, body: Amount) => Promise<{sequence_number: number}>}
 */
function changeBalance(sign) {
  return async (context, { amount_cents }) => {
    const account = await context.get("account");
    if (!account) throw rejection("account-not-open");
    if (!Number.isSafeInteger(amount_cents) || amount_cents <= 0) throw rejection("amount-not-positive");
    const balance_cents = account.balance_cents + sign * amount_cents;
    if (balance_cents < 0) throw rejection("insufficient-funds");
    const sequence_number = account.sequence_number + 1;
    context.set("account", { ...account, balance_cents, sequence_number });
    return { sequence_number };
  };
}

/** @param {ObjectContext<State>} context @param {{owner: string, currency: string}} body */
async function open(context, { owner, currency }) {
  if (await context.get("account")) throw rejection("account-already-open");
  context.set("account", { owner, currency, balance_cents: 0, sequence_number: 1 });
  return { sequence_number: 1 };
}

/** @param {ObjectSharedContext<State>} context */
const read = async (context) => context.get("account");

const account = object({
  name: "account",
  handlers: { OpenAccount: open, Deposit: changeBalance(1), Withdraw: changeBalance(-1), read: handlers.object.shared(read) },
});

createServer(createEndpointHandler({ services: [account] })).listen(Number(process.argv[2]), "127.0.0.1");
