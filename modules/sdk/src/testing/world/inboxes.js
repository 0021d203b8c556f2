// Simulates inboxes for `world()` tests: turns incoming events into commands, and applies each command once.

import { isDeepStrictEqual } from "node:util";

import { consume, receive } from "../../../runtime/inboxes.js";
import { ContractError, isPlain } from "../../../runtime/json.js";
import { transactionIn } from "../../../runtime/sends.js";
import { VALUE_TAKEN } from "../../../runtime/unique.js";
import { rejected } from "../answer.js";
import { partOf } from "../boundary.js";
import { violation } from "../json-schema.js";
import { lowerCase } from "./endpoints.js";
import { ERASED, nameOf } from "./journal.js";
import { completeRecord, textHeaders } from "./records.js";
import { CROSS_PARTITION } from "./transactions.js";

/** @typedef {import("../answer.js").Reply} Reply */
/** @typedef {import("./agenda.js").Cause} Cause */
/** @typedef {import("../../../runtime/inboxes.js").InboxSend} InboxSend */

/** The headers that a node hides from an inbox's `map` function, as in `crates/inbox/src/mapping.rs`. */
const CREDENTIALS = /authorization|cookie|signature|hmac|token|secret|password|jwt|api-?key/;
const RETRYABLE = "retryable-rejection";
const CONFLICT = "event-conflict";
/** The reply for a command whose event was handled under another mapping. */
const REMAPPED = Object.freeze({ events: [] });

export class Inboxes {
  /**
   * The stored outcome of each idempotency key.
   * @type {Map<string, {command: unknown[], data: unknown, reply: Reply}>}
   */
  #outcomes = new Map();
  /**
   * The event id with which each signed webhook body was first received. The same body with another id is rejected.
   * @type {Map<string, string>}
   */
  #signed = new Map();
  #nextOffset = 0;
  #modules;
  #journal;
  #transactions;

  /**
   * @param {import("./modules.js").Modules} modules
   * @param {import("./journal.js").Journal} journal
   * @param {import("./transactions.js").Transactions} transactions
   */
  constructor(modules, journal, transactions) {
    this.#modules = modules;
    this.#journal = journal;
    this.#transactions = transactions;
  }

  /**
   * @param {string} name
   * @param {unknown} body A string is the request's JSON text.
   * @param {Record<string, string>} headers
   * @param {Cause} cause
   * @returns {Reply}
   */
  receive(name, body, headers, cause) {
    const module = this.#modules.owner("inboxes", name);
    const event = module.described("inboxes", name).isPlain ? undefined : cloudEvent(body);
    const text = typeof body === "string" ? body : JSON.stringify(event ?? body);
    const visible = Object.entries(lowerCase(event ? {} : headers)).filter(([header]) => !CREDENTIALS.test(header));
    const mapped = module.run((runner) => receive(runner, name, text, Object.fromEntries(visible)));
    if ("refusal" in mapped) return { invalid: { pointer: "", detail: mapped.refusal } };
    for (const sent of mapped.commands) this.#check(name, sent, module);
    if (mapped.id !== null && mapped.commands.length > 0 && cause.principal === `inbox:${name}`) {
      const signed = JSON.stringify([name, text, mapped.commands.map((it) => [it.type, it.command.name])]);
      const first = this.#signed.get(signed) ?? mapped.id;
      if (first !== mapped.id) return rejected(CONFLICT, `the same signed body was already received with the id ${first}; see "Equal bodies" in the guide to webhooks`);
      this.#signed.set(signed, first);
    }
    const { traceparent: _parent, tracestate: _state, ...lasting } = event ?? {};
    return this.#apply(name, { ...mapped, data: event ? lasting : JSON.parse(text) }, event, cause);
  }

  /**
   * @param {string} name
   * @param {import("./records.js").TestRecord} given
   * @param {Cause} cause
   * @returns {Reply}
   */
  consume(name, given, cause) {
    const module = this.#modules.owner("inboxes", name);
    if (!module.described("inboxes", name).hasDecode) throw new ContractError(`the inbox ${name} has no \`decode\`; use \`receive\``);
    const record = completeRecord(given, this.#nextOffset, cause.now);
    this.#nextOffset = Math.max(this.#nextOffset, record.offset + 1);
    const visible = Object.fromEntries(textHeaders(record).filter(([header]) => !CREDENTIALS.test(header)));
    const defaultId = [record.topic, record.partition, record.offset, given.time, record.value].join("/");
    const mapped = module.run((runner) => consume(runner, name, record, visible, defaultId));
    if ("ignored" in mapped) return { events: [] };
    if ("refusal" in mapped) return { invalid: { pointer: "", detail: mapped.refusal } };
    for (const sent of mapped.commands) this.#check(name, sent, module);
    return this.#apply(name, { id: mapped.id ?? defaultId, commands: mapped.commands, data: [record.key, record.value, record.headers] }, mapped.attributes, cause);
  }

  /**
   * @param {string} name
   * @param {{id: string | null, commands: InboxSend[], data: unknown}} mapped `data` is what has arrived.
   * @param {Record<string, any> | undefined} event The attributes, if the commands come from a CloudEvent.
   * @param {Cause} cause
   * @returns {Reply}
   */
  #apply(name, mapped, event, cause) {
    const time = event?.occurredat ?? event?.time;
    const occurredAt = time === undefined ? null : Date.parse(time);
    /** @type {{target: string, reply: Reply}[]} */
    const results = [];
    const isInOrder = mapped.commands.some((it) => transactionIn(it.command) !== undefined);
    for (const sent of mapped.commands) {
      const target = nameOf(sent);
      const earlier = results.filter((it) => it.target === target);
      const stop = (isInOrder ? results : earlier).at(-1)?.reply;
      if (stop === REMAPPED || stop?.invalid || [RETRYABLE, CROSS_PARTITION, CONFLICT].includes(stop?.rejection?.code)) continue;
      const key = JSON.stringify([name, event?.source, event?.id ?? mapped.id, target, earlier.length]);
      results.push({ target, reply: this.#once(key, sent, mapped.data, { ...cause, occurredAt, metadata: sent.metadata }) });
    }
    const replies = results.map(({ reply }) => reply);
    const refused = replies.find((it) => it.rejection?.code === RETRYABLE) ?? replies.find((it) => !it.events);
    return refused ?? { events: replies.flatMap((it) => it.events) };
  }

  /**
   * @param {string} inbox
   * @param {InboxSend} sent
   * @param {import("../module.js").LoadedModule} sender The inbox's module.
   */
  #check(inbox, sent, sender) {
    sender.boundary.checkSent(sent);
    const { type, command, retryable } = sent;
    const [transaction, imported] = [transactionIn(command), sender.boundary.imported(partOf(sent))];
    const mayBeRejected = transaction !== undefined || (imported ? imported.rejections !== undefined : this.#rejectionsOf(type).length > 0);
    if (sender.isCurrent && retryable === null && mayBeRejected) {
      throw new ContractError(
        `\`${transaction ?? command.name}\` can be rejected, so it needs \`retryable\`: list the rejections that only mean "too early", or give [] if all are final (in \`map\` of the inbox ${inbox})`,
      );
    }
    if (transaction !== undefined || imported) return;
    const module = this.#modules.owner("aggregates", type);
    const mismatch = module.mismatch(module.aggregate(type), "commands", command.name, JSON.parse(command.body));
    if (mismatch) throw new ContractError(`\`${command.name}\` for ${type} ${violation(mismatch)} (in \`map\` of the inbox ${inbox})`);
  }

  /**
   * @param {string} type
   * @returns {string[]}
   */
  #rejectionsOf(type) {
    if (this.#modules.isAbsent({ kind: "aggregate", subject: type })) return [];
    const { rejections, unique } = this.#modules.described("aggregates", type);
    return [...rejections.map((/** @type {{name: string}} */ it) => it.name), ...(unique?.length ? [VALUE_TAKEN] : [])];
  }

  /**
   * Whether an aggregate without events can have given the rejection, as in `crates/inbox/src/early.rs`.
   * @param {InboxSend} sent
   * @param {string} code
   * @param {number} now
   */
  #isEarly(sent, code, now) {
    const transaction = transactionIn(sent.command);
    const targets = transaction === undefined ? [sent] : this.#transactions.participants(transaction, JSON.parse(sent.command.body), now).participants ?? [];
    return code !== VALUE_TAKEN && targets.some((it) => this.#rejectionsOf(it.type).includes(code) && this.#journal.stream(it).sequence === 0);
  }

  /**
   * @param {string} key
   * @param {InboxSend} sent
   * @param {unknown} data
   * @param {Cause} cause
   * @returns {Reply}
   */
  #once(key, sent, data, cause) {
    const [transaction, body] = [transactionIn(sent.command), JSON.parse(sent.command.body)];
    const isCommand = transaction === undefined;
    const command = [sent.command.name, body];
    const first = this.#outcomes.get(key);
    if (isCommand && this.#journal.isErased(sent)) return first?.reply.events ? { events: [] } : ERASED;
    if (first) {
      if (isDeepStrictEqual(first.command, command)) return first.reply.events ? { events: [] } : first.reply;
      return isDeepStrictEqual(first.data, data) ? REMAPPED : rejected(CONFLICT, "an event with this id was received before, with other data");
    }
    const reply = isCommand ? this.#journal.run([sent], cause, true) : this.#transactions.run(transaction, body, cause, true);
    const { code, detail } = reply.rejection ?? {};
    if (!isCommand && (reply.invalid || code === CROSS_PARTITION)) return reply;
    if (code !== undefined && (sent.retryable?.includes(code) ?? this.#isEarly(sent, code, cause.now))) return rejected(RETRYABLE, detail, { rejection: code });
    this.#outcomes.set(key, { command, data, reply });
    return reply;
  }
}

/**
 * Converts a CloudEvent to the form that an inbox's `map` receives, with string attributes and the time in UTC.
 * @param {unknown} body
 * @returns {Record<string, any>}
 */
function cloudEvent(body) {
  if (!isPlain(body) || !body.source || !body.id || !body.type) {
    throw new ContractError("an inbox without `id` takes a CloudEvent: an object with `source`, `id` and `type`");
  }
  const { data = {}, time, ...attributes } = body;
  const kept = Object.entries(attributes).filter(([name, value]) => !["specversion", "datacontenttype"].includes(name) && (value ?? "") !== "");
  const inUtc = time === undefined ? undefined : new Date(time).toISOString().replace(/\.?0*Z$/, "Z");
  return { ...Object.fromEntries(kept.map(([name, value]) => [name, String(value)])), time: inUtc, data };
}
