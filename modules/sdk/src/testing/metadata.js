// Checks the metadata that a test gives.

import { ContractError } from "../../runtime/json.js";
import { metadataRefusal, readMetadata } from "../../runtime/metadata.js";

/**
 * A copy of the metadata, as a node would pass it on. Throws if a node would refuse it.
 * @param {unknown} given
 */
export function checkedMetadata(given) {
  if (given === undefined) return undefined;
  const metadata = readMetadata(given);
  const refusal = metadataRefusal(metadata);
  if (refusal) throw new ContractError(refusal);
  return metadata;
}
