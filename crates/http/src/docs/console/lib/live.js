// Keeps parts of a page up to date by polling.

import { isErased } from "./api.js";
import { h, patch } from "./dom.js";
import { closeRaw } from "./raw.js";
import { failure } from "./widgets.js";

/** @import { Child } from "./dom.js" */

export const POLL_INTERVAL_MS = 2000;

/** Fires `change` after the user has changed something, so that all parts reload at once. */
export const changes = new EventTarget();

/** @param {number} ms @returns {Promise<void>} */
export function sleep(ms) {
  return new Promise((resolve) => { setTimeout(resolve, ms); });
}

/**
 * Wraps `work` so that one run is in flight at a time. If it is called during a run, it runs once more afterwards.
 * @param {() => Promise<void>} work
 */
export function coalesce(work) {
  const state = { running: false, wanted: false };
  return async () => {
    state.wanted = true;
    if (state.running) return;
    state.running = true;
    try {
      while (state.wanted) {
        state.wanted = false;
        await work();
      }
    } finally {
      state.running = false;
    }
  };
}

/**
 * Runs `work` now, after the user changes something in the console, and periodically while the tab is visible.
 * Returns a function that runs `work` on demand.
 * @param {AbortSignal} signal @param {() => Promise<void>} work @param {number} [intervalMs]
 */
export function poll(signal, work, intervalMs = POLL_INTERVAL_MS) {
  const run = coalesce(async () => {
    if (!signal.aborted) await work();
  });
  const tick = async () => {
    if (!document.hidden) await run();
    if (!signal.aborted) setTimeout(tick, intervalMs);
  };
  changes.addEventListener("change", run, { signal });
  document.addEventListener("visibilitychange", () => document.hidden || run(), { signal });
  run().then(() => setTimeout(tick, intervalMs));
  return run;
}

/**
 * An element that shows what `draw` returns. After a failure the last content stays, dimmed, below the error, unless it
 * has been erased.
 * @param {AbortSignal} signal @param {() => Promise<Child>} draw @param {number} [intervalMs]
 */
export function live(signal, draw, intervalMs) {
  const error = h("div");
  const content = h("div", { class: "stack" }, h("p", { class: "loading" }, "Loading…"));
  const refresh = poll(signal, async () => {
    try {
      patch(content, await draw());
      patch(error);
      content.classList.remove("stale");
    } catch (cause) {
      patch(error, failure(cause));
      if (isErased(cause)) {
        patch(content);
        closeRaw();
      }
      content.querySelector(".loading")?.remove();
      content.classList.add("stale");
    }
  }, intervalMs);
  return { element: h("div", { class: "stack" }, error, content), refresh };
}
