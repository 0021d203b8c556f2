// The test kit. Its documentation is in `types/testing.d.ts` and `types/world.d.ts`.

import { Given } from "./testing/aggregate.js";
import { LoadedModule } from "./testing/module.js";
import { PublicationTest, ViewTest } from "./testing/readers.js";
import { World } from "./testing/world/world.js";

/** @param {Record<string, any>[]} definitions */
export const world = (...definitions) => new World(definitions);

/** @param {Record<string, any>} definition */
export function testkit(definition) {
  const module = new LoadedModule(definition);
  return {
    /** @param {string} type */
    aggregate: (type, id = `${type}-1`) => new Given(module, { type, id, sequence: 0, state: module.initial(type) }),
    /** @param {string} name */
    view: (name) => new ViewTest(module, module.described("views", name)),
    /** @param {string} name */
    publication: (name) => new PublicationTest(module, module.described("publications", name)),
  };
}
