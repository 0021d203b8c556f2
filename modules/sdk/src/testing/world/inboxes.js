// Simulates inboxes for `world()` tests: turns incoming events into commands, and applies each command once.

import { isDeepStrictEqual } from "node:util";

import { consume, receive } from "../../../runtime/inboxes.js";
import { ContractError, isPlain } from "../../../runtime/json.js";
import { transactionIn } from "../../../runtime/sends.js";
import { rejected } from "../answer.js";
import { violation } from "../module.js";
import { lowerCase } from "./endpoints.js";
import { ERASED, nameOf } from "./journal.js";
import { completeRecord, textHeaders } from "./records.js";
import { CROSS_PARTITION } from "./transactions.js";

/** @typedef {import("../answer.js").Reply} Reply */
/** @typedef {import("./agenda.js").Cause} Cause */
/** @typedef {import("../../../runtime/inboxes.js").InboxSend} InboxSend */

/** The headers that a node hides from an inbox's `map` function, as in `crates/http/src/api/inbox/mapping.rs`. */
const CREDENTIALS = /authorization|cookie|signature|hmac|token|secret|password|jwt|api-?key/;
const RETRYABLE = "retryable-rejection";

export class Inboxes {
  /**
   * The stored outcome of each idempotency key.
   * @type {Map<string, {request: unknown[], reply: Reply}>}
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
    this.#modules.checkMade(module, mapped.commands);
    for (const sent of mapped.commands) this.#check(name, sent);
    if (mapped.id !== null && mapped.commands.length > 0 && cause.principal === `inbox:${name}`) {
      const signed = JSON.stringify([name, text, mapped.commands.map((it) => [it.type, it.command.name])]);
      const first = this.#signed.get(signed) ?? mapped.id;
      if (first !== mapped.id) return rejected("conflict", `the same signed body was already received with the id ${first}; see "Equal bodies" in the guide to webhooks`);
      this.#signed.set(signed, first);
    }
    return this.#apply(name, mapped, event, cause);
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
    this.#modules.checkMade(module, mapped.commands);
    for (const sent of mapped.commands) this.#check(name, sent);
    return this.#apply(name, { id: mapped.id ?? defaultId, commands: mapped.commands }, mapped.attributes, cause);
  }

  /**
   * @param {string} name
   * @param {{id: string | null, commands: InboxSend[]}} mapped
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
      if (stop?.invalid || [RETRYABLE, CROSS_PARTITION, "conflict"].includes(stop?.rejection?.code)) continue;
      const key = JSON.stringify([name, event?.source, event?.id ?? mapped.id, target, earlier.length]);
      results.push({ target, reply: this.#once(key, sent, { ...cause, occurredAt }) });
    }
    const replies = results.map(({ reply }) => reply);
    const refused = replies.find((it) => it.rejection?.code === RETRYABLE) ?? replies.find((it) => !it.events);
    return refused ?? { events: replies.flatMap((it) => it.events) };
  }

  /**
   * @param {string} inbox
   * @param {InboxSend} sent
   */
  #check(inbox, { type, command }) {
    if (transactionIn(command) !== undefined) return;
    const module = this.#modules.owner("aggregates", type);
    const mismatch = module.mismatch(module.aggregate(type), "commands", command.name, JSON.parse(command.body));
    if (mismatch) throw new ContractError(`\`${command.name}\` for ${type} ${violation(mismatch)} (in \`map\` of the inbox ${inbox})`);
  }

  /**
   * @param {string} key
   * @param {InboxSend} sent
   * @param {Cause} cause
   * @returns {Reply}
   */
  #once(key, sent, cause) {
    const [transaction, body] = [transactionIn(sent.command), JSON.parse(sent.command.body)];
    const isCommand = transaction === undefined;
    // Leave out a transaction's body: when a key is repeated, a node compares the bodies only of commands.
    const request = [sent.command.name, isCommand && body, cause.principal];
    const first = this.#outcomes.get(key);
    if (isCommand && this.#journal.isErased(sent)) return first?.reply.events ? { events: [] } : ERASED;
    if (first) {
      if (!isDeepStrictEqual(first.request, request)) return rejected("conflict", "an event with this id was already received with different data or from a different principal");
      return first.reply.events ? { events: [] } : first.reply;
    }
    const reply = isCommand ? this.#journal.run([sent], cause, true) : this.#transactions.run(transaction, body, cause, true);
    const { code, detail } = reply.rejection ?? {};
    if (!isCommand && (reply.invalid || code === CROSS_PARTITION)) return reply;
    if (sent.retryable.includes(code)) return rejected(RETRYABLE, detail, { rejection: code });
    this.#outcomes.set(key, { request, reply });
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
