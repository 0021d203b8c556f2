// JSON that never rounds a 64-bit integer. Older browsers have neither `JSON.rawJSON` nor a reviver's source text, so
// large integers pass through the built-in parser as strings with a random prefix.

import { PhalanxError } from "./errors.js";

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** 128 random bits. Unlike `crypto.randomUUID`, it works on pages served over plain HTTP. */
export function randomId(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Like `JSON.parse`, but an integer beyond ±(2^53 − 1) becomes a `bigint`. */
export function parse(text: string): unknown {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  const prefix = randomId();
  const marked = text.replace(STRING_OR_NUMBER, (token) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${prefix}${token}"` : token,
  );
  return JSON.parse(marked, (_, value: unknown) =>
    typeof value === "string" && value.startsWith(prefix) ? BigInt(value.slice(prefix.length)) : value,
  );
}

/** Like `JSON.stringify`, but it writes a `bigint`, and throws for a value that would not round-trip. */
export function stringify(value: unknown, checksValues = true): string {
  let prefix: string | undefined;
  const text = JSON.stringify(value, function (this: Record<string, unknown>, name, member: unknown) {
    if (checksValues) checkMember(this, name, member);
    return typeof member === "bigint" ? `${(prefix ??= randomId())}${member}` : member;
  });
  return prefix ? text.replace(new RegExp(`"${prefix}(-?\\d+)"`, "g"), "$1") : text;
}

/** Throws if JSON cannot represent `member`, which is the value of `owner[name]` after any `toJSON` call. */
function checkMember(owner: Record<string, unknown>, name: string, member: unknown): void {
  if (typeof member === "number") checkNumber(name, member);
  else if (member === null && kindOf(owner[name]) === "Date") checkDate(name, owner[name] as Date);
  else if (typeof member === "symbol" || (typeof member === "function" && Array.isArray(owner)) || hidesContent(member)) {
    throw new TypeError(`"${name || "body"}" has type ${kindOf(member)}, which JSON cannot represent; pass plain objects and arrays`);
  }
}

/** Whether an object's content is not in its properties, as with Map, FormData, File, Promise or bytes. */
export function hidesContent(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return false;
  const kind = kindOf(value);
  if (["Array", "String", "Number", "Boolean"].includes(kind)) return false;
  return Symbol.iterator in value || kind === "Error" || (kind !== "Object" && Object.keys(value).length === 0);
}

/** Returns a value's built-in type name, such as `Date`. Unlike `instanceof`, this also works for values from an iframe. */
export function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

export function checkDate(name: string, value: Date): void {
  if (Number.isNaN(value.getTime())) throw new RangeError(`"${name || "body"}" is an invalid Date`);
}

export function checkNumber(name: string, value: number): void {
  if (!Number.isFinite(value)) throw new TypeError(`"${name}" is ${value}, which JSON cannot represent`);
  // Numbers above 2^64 are allowed, because they can only be meant as floats.
  if (Math.abs(value) > Number.MAX_SAFE_INTEGER && Math.abs(value) <= 2 ** 64) {
    throw new PhalanxError("unsafe-integer", `"${name}" is ${value}, which may be rounded; pass a bigint`);
  }
}

/** Throws if a parsed value holds a `bigint`. */
export function refuseBigInts(value: unknown): void {
  eachBigInt(value, (_owner, _name, error) => {
    throw error;
  });
}

/** Makes each member that holds a `bigint` throw when it is read, so that the rest of the value stays usable. */
export function trapBigInts(value: unknown): void {
  eachBigInt(value, (owner, name, error) => {
    Object.defineProperty(owner, name, {
      get() {
        throw error;
      },
    });
  });
}

function eachBigInt(value: unknown, visit: (owner: object, name: string, error: PhalanxError) => void): void {
  if (typeof value !== "object" || value === null) return;
  for (const [name, { value: member }] of Object.entries(Object.getOwnPropertyDescriptors(value))) {
    if (typeof member === "bigint") {
      const message = `"${name}" is ${member}, which is too large for a JavaScript number; connect with bigint: true`;
      visit(value, name, new PhalanxError("unsafe-integer", message));
    } else {
      eachBigInt(member, visit);
    }
  }
}
