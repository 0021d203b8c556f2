// A scenario for `club.ts`, `reports.ts` and `rentals.ts`. It has no expected results: the test kit is compared with a node.

import type { EndpointRequest, EndpointResponse } from "phalanx-sdk/testing";

export type Step = (
  | { send: [type: string, id: string, command: string]; body?: object }
  | { transact: string; body: object }
  | { receive: string; body: object | string; headers?: Record<string, string> }
  | { erase: [type: string, id: string] }
) & { occurredAt?: number };

const [ada, bob, eve, yoga] = ["c!ada", "c!bob", "c!eve", "c!yoga"];
export const AGGREGATES = [["member", ada], ["member", bob], ["member", eve], ["course", yoga], ["survey", ada], ["bike", "a"], ["bike", "b"], ["rider", "a"]] as const;
export const VIEWS = ["members", "senders", "payers", "bikes", "riders"] as const;

const email = { email: "ada@example.com" };
const visit = { specversion: "1.0", source: "/gym", id: "1", type: "visited", subject: ada, floor: 2, data: { minutes: 5 } };
const secrets = ["Cookie", "Signature", "Hmac", "Token", "Secret", "Password", "Jwt", "Api-Key", "ApiKey", "Authorization"];
const headers = Object.fromEntries(["Topic", ...secrets].map((name) => [`X-${name}`, "a"]));

export const STORY: Step[] = [
  // Claims.
  { send: ["member", ada, "Register"], body: email, occurredAt: Date.parse("2020-02-02T00:00:00Z") },
  { send: ["member", ada, "Register"], body: email },
  { send: ["member", bob, "Register"], body: email },
  { send: ["member", bob, "Register"], body: { email: "bob" } },
  { send: ["member", bob, "Pay"], body: { card: "visa" } },
  // Webhooks that come early.
  { receive: "provider", body: { id: "early", member: ada, isEarly: true } },
  { receive: "provider", body: { id: "final", member: ada }, headers },
  // Calls.
  { send: ["member", ada, "Pay"], body: { card: "stolen" } },
  { send: ["member", ada, "Pay"], body: { card: "slow" } },
  // Repeated and unusable webhooks.
  { receive: "provider", body: { id: "final", member: ada }, headers },
  { receive: "provider", body: { id: "early", member: ada, isEarly: true } },
  { receive: "provider", body: { id: "early", member: ada, isEarly: true } },
  { receive: "provider", body: { id: "early", member: ada }, headers },
  { receive: "provider", body: `{"id": 9007199254740993, "member": "${ada}"}` },
  { receive: "provider", body: `{"id": 9007199254740992, "member": "${ada}"}` },
  { receive: "provider", body: { id: "ping", type: "ping" } },
  { receive: "provider", body: { id: "empty" } },
  { receive: "provider", body: { member: ada } },
  { receive: "partner", body: { ...visit, time: "2020-03-01T10:00:00+01:00" } },
  { receive: "partner", body: { ...visit, source: "/pool", time: "2020-03-01T10:00:00.250Z", occurredat: "2020-01-01T00:00:00Z" } },
  { receive: "partner", body: visit },
  // Transactions.
  { transact: "Enrol", body: { course: yoga } },
  { transact: "Enrol", body: { course: yoga, member: bob } },
  { transact: "Enrol", body: { course: yoga, member: ada }, occurredAt: Date.parse("2020-04-04T00:00:00Z") },
  { transact: "Enrol", body: { course: yoga, member: eve } },
  // Timers and sagas.
  { send: ["member", ada, "Plan"], body: { cron: "* * * * * *", zone: "Europe/Berlin", times: 2 } },
  { send: ["survey", ada, "Plan"] },
  { send: ["course", yoga, "Invite"], body: { member: bob } },
  // Erasure: refused, by a cascade, by a timer, and directly.
  { erase: ["member", ada] },
  { erase: ["member", eve] },
  { erase: ["course", yoga] },
  { send: ["course", yoga, "Expel"], body: { member: ada } },
  { send: ["course", yoga, "Expel"], body: { member: eve } },
  { send: ["course", yoga, "Expel"], body: { member: bob } },
  { send: ["member", eve, "Register"], body: { email: "eve@example.com" } },
  { send: ["member", eve, "Leave"] },
  { receive: "provider", body: { id: "refund", member: ada } },
  { erase: ["member", ada] },
  { erase: ["member", ada] },
  // Requests to an erased aggregate.
  { send: ["member", ada, "Register"], body: email },
  { send: ["course", yoga, "Invite"], body: { member: ada } },
  { transact: "Enrol", body: { course: yoga, member: ada } },
  { receive: "provider", body: { id: "refund", member: ada }, headers },
  { receive: "provider", body: { id: "final", member: ada }, headers },
  { receive: "provider", body: { id: "late", member: ada } },
  // The short forms and the stricter rules of `api: 3`.
  { send: ["bike", "a", "Describe"], body: { colour: "red" } },
  { send: ["bike", "b", "Describe"] },
  { send: ["bike", "a", "Describe"], body: { gearCount: 1.5 } },
  { send: ["bike", "a", "Describe"], body: { plate: " X ", tags: ["new"], weightKg: 9.5 } },
  { send: ["bike", "b", "Describe"], body: { plate: "X" } },
  { send: ["rider", "a", "Note"], body: { lastNote: "hello", salary: 1 } },
  { send: ["rider", "a", "Note"], body: { lastNote: "hello" } },
  { send: ["rider", "a", "Note"] },
  { send: ["rider", "a", "Ask"], body: { bike: "a" } },
  { send: ["rider", "a", "Ask"], body: { bike: "a" } },
  { send: ["bike", "a", "Lend"], body: { rider: "a" } },
];

/** A payment provider that remembers requests by idempotency key. */
export class Provider {
  readonly #charges = new Map<string | undefined, { request: object; attempts: number; id: string }>();

  get requests(): object[] {
    return [...this.#charges.values()].map((it) => it.request);
  }

  answer({ method, path, query, headers: given, text, form }: Omit<EndpointRequest, "json">): EndpointResponse {
    const request = { method, path, query, type: given["content-type"], text };
    const charge = this.#charges.get(given["idempotency-key"]) ?? { request, attempts: 0, id: `ch_${this.#charges.size}` };
    this.#charges.set(given["idempotency-key"], charge);
    const failures = form.card === "slow" ? [{ status: 503, json: { id: "unseen" } }, { text: "busy" }] : [];
    return failures[charge.attempts++] ?? { status: form.card === "stolen" ? 402 : 200, headers: { "X-Trace": "t" }, json: { id: charge.id } };
  }
}
