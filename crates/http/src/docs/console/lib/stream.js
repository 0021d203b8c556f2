// Server-sent events over fetch, because EventSource cannot send a token.

import { ApiError, send } from "./api.js";
import { parse } from "./json.js";
import { sleep } from "./live.js";

const RECONNECT_MS = 1000;

/**
 * Follows a stream until the signal aborts or the node refuses it for good. It resumes from `position.id`, which it updates.
 * @template T
 * @param {string} target
 * @param {{signal: AbortSignal, position?: {id: string}, onMessage: (data: T) => void, onStatus: (error: unknown) => void}} options
 */
export async function follow(target, { signal, position = { id: "" }, onMessage, onStatus }) {
  while (!signal.aborted) {
    try {
      const headers = { Accept: "text/event-stream", ...(position.id && { "Last-Event-ID": position.id }) };
      const { body } = await send(target, { headers, signal });
      if (!body) return;
      onStatus(null);
      const reader = body.pipeThrough(new TextDecoderStream()).getReader();
      let rest = "";
      for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
        const messages = (rest + piece.value).split("\n\n");
        rest = messages.pop() ?? "";
        for (const message of messages) {
          const [id, data] = [field(message, "id"), field(message, "data")];
          if (id) position.id = id;
          // A `checkpoint` has only an id. The stream ends after an `error`, and the reconnect then gets the same error
          // as an HTTP response.
          if (data && !["checkpoint", "error"].includes(field(message, "event"))) onMessage(/** @type {T} */ (parse(data)));
        }
      }
    } catch (error) {
      if (signal.aborted) return;
      onStatus(error);
      if (error instanceof ApiError && [400, 401, 403, 409, 410].includes(error.status)) return;
    }
    await sleep(RECONNECT_MS);
  }
}

/** @param {string} message @param {string} name */
function field(message, name) {
  const lines = message.split("\n").filter((line) => line.startsWith(`${name}: `));
  return lines.map((line) => line.slice(name.length + 2)).join("\n");
}
