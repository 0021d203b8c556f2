// The metadata of a command, as a header and as a field of a batch's item. The node checks its limits.

/**
 * Your own text about a command, such as `{reason: "refund"}`. Events show it as `metareason`. At most 16 keys of 1 to
 * 16 characters from a-z and 0-9, and 1 KiB. A key whose value is `undefined` is left out.
 */
export type Metadata = Readonly<Record<string, string | undefined>>;

/** A copy of the metadata, or `undefined` if it has no key. */
export function metadataOf(given: Metadata | undefined): Record<string, string> | undefined {
  const entries = Object.entries(given ?? {}).filter((entry): entry is [string, string] => entry[1] !== undefined);
  // Check here, because the header would turn any value into text, and a string has entries too.
  const isText = (text: unknown) => typeof text === "string" && !/\p{Surrogate}/u.test(text);
  if (typeof given === "string" || !entries.flat().every(isText)) throw new TypeError("metadata takes an object of strings");
  return entries.length > 0 ? Object.fromEntries(entries) : undefined;
}

/** The value of `Phalanx-Metadata`. */
export function metadataHeader(given: Metadata | undefined): string | undefined {
  const metadata = metadataOf(given);
  return metadata && Object.entries(metadata).map((pair) => pair.map(encodeURIComponent).join("=")).join(",");
}
