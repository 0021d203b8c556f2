// These hold before and after the change that the acceptance test makes to `Started`.

import { test } from "node:test";

import { testkit } from "phalanx-sdk/testing";
import bank from "../src/bank.js";

const kit = testkit(bank);
const order = { from: "a", to: "b", cents: 5 };
const started = { type: "Started", version: 1, data: order } as const;

test("a payment debits, and then credits", () => {
  kit
    .aggregate("payment")
    .when("Start", order)
    .thenEffects({ send: "wallet", id: "a", command: "Debit", body: { cents: 5 }, done: { command: "NoteDebit" }, rejected: { command: "Fail" } });
  kit
    .aggregate("payment")
    .given(started)
    .when("NoteDebit")
    .thenEffects({ send: "wallet", id: "b", command: "Credit", body: { cents: 5 }, done: { command: "Complete" } });
});

test("the ledger has the amount of a payment", () => {
  kit.view("ledger").given("payment", "p", [started]).thenRows({ id: "p", cents: 5 });
});
