// Prepares a module's default export for the runner. The node and the SDK's test kit both start here.

import { isPlain } from "./json.js";
import { describe } from "./manifest.js";
import { Mistakes } from "./mistakes.js";
import { expand } from "./short-forms.js";
import { checkColumns, checkFunctions, checkPresented, checkSchemas } from "./strict.js";

/**
 * Returns the definition without short forms, and its manifest. Throws one error that lists all mistakes.
 * @param {any} definition
 * @returns {{module: Record<string, any>, manifest: Record<string, any>}}
 */
export function load(definition) {
  if (!isPlain(definition) || definition.api !== 3) return { module: definition, manifest: describe(definition) };
  const mistakes = new Mistakes();
  checkSchemas(definition, mistakes);
  checkFunctions(definition, mistakes);
  checkPresented(definition, mistakes);
  const module = expand(definition, mistakes);
  const manifest = mistakes.attempt(() => describe(module));
  checkColumns(module, mistakes);
  mistakes.throwIfAny();
  return { module, manifest: /** @type {Record<string, any>} */ (manifest) };
}
