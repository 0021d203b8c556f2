// Calls: HTTP requests that a module describes, and a node sends.

import type { AnyBody } from "./aggregate.js";
import type { Fields, FieldsSchema, Frozen, Input, Json, Literals, Output } from "./schema.js";

/** An HTTP request. Nested values in `query` and `form` are encoded with keys such as `a[b][0]`. */
export type CallRequest = {
  /** `POST` by default. */
  method?: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  /** Relative to the endpoint's URL. It starts with a slash. */
  path?: string;
  query?: AnyBody;
  headers?: Record<string, string>;
} & ({ json?: Json; form?: never } | { form?: AnyBody; json?: never });

export interface CallResponse {
  readonly status: number;
  /** The response headers, keyed by lower-case name. */
  readonly headers: Readonly<Record<string, string>>;
  readonly text: string;
  /** `undefined` if the text is not JSON. */
  readonly json: any;
}

export type CallResult =
  | { output: Json; rejection?: never; retry?: never }
  | { rejection: string; output?: never; retry?: never }
  | { retry: string; output?: never; rejection?: never };

export interface CallDefinition<Schema> {
  description?: string;
  /** The name of an `[endpoints.NAME]` in the nodes' settings. */
  endpoint: string;
  /** The input's schema. Without one, the input is empty. */
  schema?: Schema & FieldsSchema;
  /** Builds the HTTP request. `attempt.key` is the same for every attempt, and is sent as `Idempotency-Key`. */
  request: (input: NoInfer<Frozen<Output<Schema>>>, attempt: { readonly key: string }) => CallRequest;
  /** Turns the HTTP response into a result. Not called for responses that are always retried, such as 429 and 5xx. */
  response: (response: CallResponse, input: NoInfer<Frozen<Output<Schema>>>) => CallResult;
}

/** Checks the body of an effect: `{call: "charge", body} satisfies Call<typeof charge>`. */
export type Call<C> =
  C extends CallDefinition<infer Schema> ? { call: string; done?: Literals; rejected?: Literals } & Fields<"body", Input<Schema>> : never;
