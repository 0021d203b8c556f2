// Validates a module's effects and converts them for the node.

import { parseCron } from "./cron.js";
import { ContractError, fields, isPlain, kindOf, text } from "./json.js";
import { readCommand, readTransaction } from "./sends.js";

/** The years 1 to 9998, in epoch milliseconds. */
const [MIN_TIME, MAX_TIME] = [-62_135_596_800_000, 253_370_764_800_000];
/** Less than a year in milliseconds, and beyond the year 2900 in seconds. */
const DOUBTFUL_BELOW = 31_000_000_000;
/** In 2001. A test's clock starts in 1970, where small times are right. */
const REAL_CLOCK_FROM = 1e12;
const REPLIES = ["done", "rejected"];

/** @type {Record<string, {keys: string[], read: (effect: Record<string, any>) => object}>} */
const KINDS = {
  timer: {
    keys: ["at", "cron", "zone", "command", "transaction", "body"],
    read: (it) => ({ name: text(it.timer, "the name of a timer"), ...schedule(it), command: fired(it) }),
  },
  cancel: { keys: [], read: (it) => ({ name: text(it.cancel, "the name of a timer") }) },
  send: {
    keys: ["id", "command", "body", ...REPLIES],
    read: (it) => ({ ...target(it, "send"), command: command(it), ...replies(it) }),
  },
  claim: { keys: ["value", ...REPLIES], read: (it) => ({ ...claimed(it, "claim"), ...replies(it) }) },
  release: { keys: ["value"], read: (it) => claimed(it, "release") },
  erase: { keys: ["id", ...REPLIES], read: (it) => ({ ...target(it, "erase"), ...replies(it) }) },
  eraseAt: { keys: [], read: (it) => ({ at: it.eraseAt === null ? null : time(it.eraseAt, "`eraseAt`") }) },
  call: {
    keys: ["body", ...REPLIES],
    read: (it) => ({ ...command({ command: text(it.call, "the name of a call"), body: it.body }), ...replies(it) }),
  },
  transaction: { keys: ["body", ...REPLIES], read: (it) => ({ command: readTransaction(it), ...replies(it) }) },
};
const KIND_NAMES = Object.keys(KINDS);
const ALLOWED_KEYS = Object.fromEntries(Object.entries(KINDS).map(([name, { keys }]) => [name, [name, ...keys]]));

/** @param {object} effect */
function kindIn(effect) {
  let at = 0;
  while (at < KIND_NAMES.length && !(/** @type {string} */ (KIND_NAMES[at]) in effect)) at++;
  return KIND_NAMES[at];
}

/**
 * @param {unknown} returned What the module's `effects` or `erase` function has returned.
 * @param {number} event The index, among its command's events, of the event that sets off these effects.
 * @returns {{event: number, action: Record<string, any>}[]}
 */
export function readEffects(returned, event) {
  if (!Array.isArray(returned)) throw new ContractError(`the function must return an array of effects, but returned ${kindOf(returned)}`);
  return returned.map((effect) => {
    const name = isPlain(effect) ? kindIn(effect) : undefined;
    const kind = name && KINDS[name];
    if (!kind) throw new ContractError(`an effect must be an object with one of the keys ${KIND_NAMES.join(", ")}`);
    return { event, action: { [name]: kind.read(fields(effect, `the effect \`${name}\``, ALLOWED_KEYS[name] ?? [])) } };
  });
}

/**
 * Whether a timer or an `eraseAt` seems to be in seconds, or to be a delay. 0 means "at once".
 * @param {Record<string, any>} action
 * @param {number} now
 */
export function hasDoubtfulTime({ timer, eraseAt }, now) {
  const at = (timer ?? eraseAt)?.at;
  return at > 0 && at < DOUBTFUL_BELOW && now >= REAL_CLOCK_FROM;
}

/**
 * @param {Record<string, any>} action
 * @param {string} type
 */
export function doubtfulTimeMessage({ timer }, type) {
  const subject = timer ? `the timer \`${timer.name}\`` : "`eraseAt`";
  return `${subject} of ${type} is set to a time in 1970, so it is due at once; give epoch milliseconds, such as \`context.now + 60_000\``;
}

/**
 * @param {Record<string, any>} effect
 * @param {string} key
 */
function target(effect, key) {
  return { type: text(effect[key], `the type in \`${key}\``), id: text(effect.id, `\`id\` of the effect \`${key}\``) };
}

/**
 * @param {Record<string, any>} effect
 * @param {string} key
 */
function claimed(effect, key) {
  return { namespace: text(effect[key], `the namespace in \`${key}\``), value: text(effect.value, `\`value\` of the effect \`${key}\``) };
}

/** @param {Record<string, any>} timer */
function schedule({ at, cron, zone }) {
  if (cron === undefined && zone === undefined) return { at: time(at, "`at` of a timer") };
  if (at !== undefined) throw new ContractError("a timer must have either `at`, or `cron` and `zone`");
  parseCron(text(cron, "`cron` of a timer"));
  return { cron, zone: zone === undefined ? "UTC" : text(zone, "`zone` of a timer") };
}

/** @param {Record<string, any>} owner */
function command(owner) {
  return readCommand(text(owner.command, "`command` of an effect"), owner.body);
}

/** @param {Record<string, any>} timer */
function fired(timer) {
  if (timer.transaction === undefined) return command(timer);
  if (timer.command !== undefined) throw new ContractError("a timer must have either `command` or `transaction`, but not both");
  return readTransaction(timer);
}

/** @param {Record<string, any>} effect */
function replies({ call, done, rejected }) {
  if (call === undefined && done !== undefined) fields(done, "`done`", ["command", "body"]);
  if (typeof rejected === "string" && rejected !== "ignore") throw new ContractError('`rejected` must be a reply, or "ignore"');
  return { done: reply(done, "done"), rejected: rejected === "ignore" ? { command: null } : reply(rejected, "rejected") };
}

/**
 * @param {unknown} value
 * @param {string} key
 */
function reply(value, key) {
  if (value === undefined) return null;
  const it = fields(value, `\`${key}\``, ["command", "body", "field"]);
  return { command: command(it), field: it.field === undefined ? null : text(it.field, `\`${key}.field\``) };
}

/**
 * Validates a time in epoch milliseconds. Rounds it up, so that a timer never fires early.
 * @param {unknown} value
 * @param {string} subject
 */
function time(value, subject) {
  if (typeof value === "number" && value >= MIN_TIME && value <= MAX_TIME) return Math.ceil(value);
  const found = typeof value === "number" ? `${value}, which is outside the years 1 to 9998` : kindOf(value);
  throw new ContractError(`${subject} must be a time in epoch milliseconds, but is ${found}`);
}
