// A stand-in for a payment provider, with Stripe's conventions: forms, idempotency keys and signed webhooks.
// It keeps its charges in memory.

import { createHmac, randomUUID } from "node:crypto";
import { createServer, type IncomingMessage, type Server } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";

const CARD_LIMIT_CENTS = 50_000;
const WEBHOOK_ATTEMPTS = 300;

export interface Options {
  apiKey: string;
  webhookUrl: string;
  webhookSecret: string;
}

export interface Charge {
  id: string;
  invoice: string;
  amount: number;
  refunded: number;
}

type Reply = [status: number, body: object];

/** An unreliable provider: it drops the first reply to every third charge, and sends every webhook twice. */
export class Provider {
  readonly charges: Charge[] = [];
  readonly server: Server;
  readonly #replies = new Map<string, Reply>();
  readonly #options: Options;

  constructor(options: Options) {
    this.#options = options;
    this.server = createServer(async (request, response) => {
      const reply = await this.#answer(request).catch(() => undefined);
      if (!reply) response.destroy();
      else response.writeHead(reply[0], { "Content-Type": "application/json" }).end(JSON.stringify(reply[1]));
    });
  }

  async refund(charge: Charge, amount: number): Promise<void> {
    charge.refunded += amount;
    const object = { charge: charge.id, amount, metadata: { invoice: charge.invoice } };
    const event = JSON.stringify({ id: `evt_${randomUUID()}`, type: "refund.created", data: { object } });
    await Promise.all([this.#deliver(event), this.#deliver(event)]);
  }

  async #answer(request: IncomingMessage): Promise<Reply | undefined> {
    const form = new URLSearchParams(await text(request));
    const amount = Number(form.get("amount"));
    if (request.headers.authorization !== `Bearer ${this.#options.apiKey}`) return [401, { error: "wrong API key" }];
    if (!Number.isInteger(amount) || amount <= 0) return [400, { error: "amount must be a number of cents" }];
    if (request.url === "/v1/charges") {
      const key = String(request.headers["idempotency-key"] ?? randomUUID());
      return this.#replies.get(key) ?? this.#charge(key, form.get("metadata[invoice]") ?? "", amount);
    }
    if (request.url !== "/v1/refunds") return [404, { error: "no such route" }];
    const charge = this.charges.at(-1);
    if (!charge || charge.refunded + amount > charge.amount) return [400, { error: "the refund exceeds what is left of the last charge" }];
    await this.refund(charge, amount);
    return [200, charge];
  }

  #charge(key: string, invoice: string, amount: number): Reply | undefined {
    if (amount > CARD_LIMIT_CENTS) return [402, { error: "card declined" }];
    const charge = { id: `ch_${randomUUID()}`, invoice, amount, refunded: 0 };
    this.charges.push(charge);
    this.#replies.set(key, [200, charge]);
    return this.charges.length % 3 === 0 ? undefined : [200, charge];
  }

  async #deliver(body: string): Promise<void> {
    for (let attempt = 0; attempt < WEBHOOK_ATTEMPTS; attempt++) {
      const time = Math.floor(Date.now() / 1000);
      const signature = createHmac("sha256", this.#options.webhookSecret).update(`${time}.${body}`).digest("hex");
      const headers = { "Content-Type": "application/json", "Stripe-Signature": `t=${time},v1=${signature}` };
      const reply = await fetch(this.#options.webhookUrl, { method: "POST", headers, body }).catch(() => undefined);
      if (reply?.ok) return;
      await setTimeout(500);
    }
    throw new Error(`the webhook was never accepted: ${body}`);
  }
}
