// An untyped module whose type `t` stores the body of `Set` as its state.

import { testkit } from "phalanx-sdk/testing";

export function definition({ api = 3, body = {}, data = {}, decide, evolve, effects, view, ...rest }: any = {}): any {
  const commands = { Set: { schema: body, decide: decide ?? ((_: any, it: any) => [{ type: "Set", data: it }]) } };
  const events = { Set: { schema: data, evolve: evolve ?? ((_: any, it: any) => it), ...(effects && { effects }) } };
  return { api, aggregates: { t: { commands, events, ...rest } }, ...(view && { views: { rows: { from: "t", ...view } } }) };
}

export const kit = (parts: object): any => testkit(definition(parts));
export const set = (parts: object, body: object, circumstances?: object) => kit(parts).aggregate("t").when("Set", body, circumstances);
