// Validates JSON Schema string formats as a Phalanx node does. `test/parity/edges.ts` checks that the two agree.

import { isIPv4, isIPv6 } from "node:net";
import { domainToASCII, URL } from "node:url";

import standard from "ajv-formats";

import { compilePattern } from "./patterns.js";

/** @typedef {(text: string) => boolean} Check */

/**
 * @param {import("ajv-formats").FormatName} name
 * @returns {Check}
 */
function ofAjv(name) {
  const format = /** @type {any} */ (standard.default.get(name));
  return format.validate ?? ((text) => format.test(text));
}

const BASE = "http://base.invalid";
const PLAIN = String.raw`[\w.~!$&'()*+,;=-]|%[\da-f]{2}`;
const SCHEME = /^[a-z][a-z\d+.-]*:/i;
const AUTHORITY = String.raw`//((${PLAIN}|:)*@)?(\[(?<address>[^\]]*)\]|(${PLAIN})*)(:\d*)?(?=[/?#]|$)`;
const AFTER_SCHEME = new RegExp(`^(${AUTHORITY}|(?!//))(${PLAIN}|[:@/?])*(#(${PLAIN}|[:@/?])*)?$`, "i");

const [date, duration, hostname] = [ofAjv("date"), ofAjv("duration"), ofAjv("hostname")];
/** @type {Check} */
const time = (text) => /^([01]\d|2[0-3]):[0-5].*(z|[+-]\d\d:\d\d)$/i.test(text) && ofAjv("time")(text);
/** @type {Check} */
const dateTime = (text) => /^.{10}t/i.test(text) && date(text.slice(0, 10)) && time(text.slice(11));
/** @type {Check} */
const ipv6 = (text) => isIPv6(text) && !text.includes("%");
/** @type {Check} */
const iriReference = (text) => !text.includes("\\") && URL.canParse(text, BASE);
/** @type {Check} */
const idnHostname = (text) => !/[/?#%\\\s]/.test(text) && hostname(domainToASCII(text));

/** @type {Check} */
function email(text) {
  const [, local = "", domain = ""] = /^("[^"\\]*"|[\w.!#$%&'*+/=?^`{|}~-]*)@([^@]*)$/.exec(text) ?? [];
  if (text.length > 254 || local.length > 64 || (!local.startsWith('"') && /^\.|\.\.|\.$/.test(local))) return false;
  const [, version, address] = /^\[(IPv6:)?(.*)\]$/.exec(domain) ?? [];
  if (address === undefined) return hostname(domain);
  return version ? ipv6(address) : isIPv4(address);
}

/** @type {Check} */
function uriReference(text) {
  if (!SCHEME.test(text) && /^[^/?#]*:/.test(text)) return false;
  const match = AFTER_SCHEME.exec(text.replace(SCHEME, ""));
  return match !== null && (match.groups?.address === undefined || ipv6(match.groups.address));
}

/** @type {Check} */
function period(text) {
  const ends = text.split("/");
  return ends.length === 2 && ends.some(dateTime) && ends.every((it) => dateTime(it) || duration(it));
}

/** @type {Check} */
function regex(text) {
  try {
    compilePattern(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * The check for each string format that a node validates. A node ignores any other format.
 * @type {Record<string, Check>}
 */
export const formats = {
  date, time, duration, period, email, hostname, ipv6, regex,
  "date-time": dateTime,
  "idn-email": (text) => text.split("@").length === 2 && text.split("@").every(idnHostname),
  "idn-hostname": idnHostname,
  ip: (text) => isIPv4(text) || ipv6(text),
  ipv4: isIPv4,
  iri: (text) => URL.canParse(text),
  "iri-reference": iriReference,
  "json-pointer": ofAjv("json-pointer"),
  "relative-json-pointer": ofAjv("relative-json-pointer"),
  uri: (text) => SCHEME.test(text) && uriReference(text),
  "uri-reference": uriReference,
  "uri-template": (text) => iriReference(text) && /^([^{}?#]|\{[^{}/?#]*\})*($|[?#])/.test(text),
  uuid: (text) => text.length === 36 && ofAjv("uuid")(text),
};
