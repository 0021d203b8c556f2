// Time zones for the engine's `Intl.DateTimeFormat`, from the Node.js time zone database.

export const NativeFormat = Intl.DateTimeFormat;
const { formatToParts } = NativeFormat.prototype;

/** Zone names that Node.js accepts but the IANA database lacks. */
const NOT_IANA = /^([^a-z].*|SystemV\/.*|US\/Pacific-New|Canada\/East-Saskatchewan|Factory|(?![CEMW]ET|[EHM]ST|GMT|UCT|UTC|PRC|RO[CK])[a-z]{3})$/i;

/** @type {Map<string, Intl.DateTimeFormat>} */
const formats = new Map();

/** @param {string} timeZone */
function formatOf(timeZone) {
  const format = formats.get(timeZone) ?? new NativeFormat("en-US", { timeZone, timeZoneName: "longOffset" });
  formats.set(timeZone, format);
  return format;
}

/** @param {string} name */
export function zoneName(name) {
  if (NOT_IANA.test(name)) return undefined;
  try {
    // Node.js resolves zone aliases, but the server's engine does not. Use the resolved name only to correct the
    // capitalization.
    const { timeZone } = formatOf(name).resolvedOptions();
    return timeZone.toLowerCase() === name.toLowerCase() ? timeZone : name;
  } catch {
    return undefined;
  }
}

/**
 * @param {string} name
 * @param {number} time
 */
export function zoneOffset(name, time) {
  const text = formatToParts.call(formatOf(name), time).at(-1)?.value ?? "";
  const [hours = 0, minutes = 0, seconds = 0] = text.slice("GMT+".length).split(":").map(Number);
  return (text.includes("-") ? -1 : 1) * (hours * 3600 + minutes * 60 + seconds);
}
