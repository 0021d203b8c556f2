// Streams a long response, and errors if it is truncated.

import { PhalanxError, messageOf } from "../errors.js";
import { onAbort, startTimer } from "../time.js";
import type { Reply } from "../transport.js";

/** Returns the reply's body as a stream. `timeoutMs` limits each network read, so a slow consumer never times out. */
export function download({ response, url }: Reply, timeoutMs: number, signal: AbortSignal | undefined): ReadableStream<Uint8Array> {
  const reader = (response.body ?? new Blob().stream()).getReader();
  let stopListening: (() => void) | undefined;
  let isOpen = true;
  const release = (): void => {
    isOpen = false;
    stopListening?.();
    reader.cancel().catch(() => {});
  };
  const fail = (stream: ReadableStreamDefaultController, error: unknown): void => {
    stream.error(error);
    release();
  };
  return new ReadableStream<Uint8Array>({
    start(stream) {
      stopListening = onAbort(signal, () => fail(stream, signal?.reason));
    },
    async pull(stream) {
      const stopTimer = startTimer(timeoutMs, () => fail(stream, new PhalanxError("timeout", `the response from ${url} stalled`, { retryable: true })));
      try {
        const { done, value } = await reader.read();
        if (!isOpen) return;
        if (!done) return stream.enqueue(value);
        stream.close();
        release();
      } catch (cause) {
        fail(stream, new PhalanxError("unreachable", `the response from ${url} was interrupted: ${messageOf(cause)}`, { retryable: true, cause }));
      } finally {
        stopTimer();
      }
    },
    cancel: release,
  });
}
