// `world` lists the rejected effects that a node lists for an operator.

import assert from "node:assert/strict";
import { test } from "node:test";

import { defineAggregate, defineModule } from "phalanx-sdk";
import { testkit, world } from "phalanx-sdk/testing";

const door = defineAggregate({
  initial: {},
  rejections: ["locked"],
  erase: () => [],
  commands: {
    Ring: { decide: () => [{ type: "Rang" }] },
    Open: { decide: () => ({ rejection: "locked" }) },
    Leave: { internal: true, decide: () => [] },
  },
  events: {
    Rang: {
      evolve: (state) => state,
      effects: () => [
        { send: "door", id: "back", command: "Open", rejected: "ignore" },
        { send: "door", id: "back", command: "Open", rejected: { command: "Leave" } },
        { send: "door", id: "back", command: "Open", done: { command: "Leave" } },
        { timer: "later", at: 0, command: "Open" },
      ],
    },
  },
});
const house = defineModule({ api: 3, aggregates: { door } });

test("only a rejection without `rejected` is listed", () => {
  const memory = world(house);
  memory.send("door", "front", "Ring");
  assert.deepEqual(memory.rejectedEffects(), [{ source: "door/front", command: "Open", rejection: "locked" }]);
});

test("an effect for an erased aggregate is listed", () => {
  const memory = world(house);
  memory.send("door", "back", "Ring");
  memory.erase("door", "back");
  memory.send("door", "front", "Ring");
  assert.deepEqual(memory.rejectedEffects().at(-1), { source: "door/front", command: "Open", rejection: "aggregate-erased" });
});

test("given/when/then shows an ignored rejection as it was written", () => {
  const [first] = testkit(house).aggregate("door").given().when("Ring").effects;
  assert.deepEqual(first, { send: "door", id: "back", command: "Open", rejected: "ignore" });
});
