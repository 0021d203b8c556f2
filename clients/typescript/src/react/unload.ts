// Warns before a page closes with an unsaved command.

/** Prompts before the page unloads, until `work` has settled. */
export function guardUnload<T>(work: Promise<T>): Promise<T> {
  const guarding = new AbortController();
  globalThis.addEventListener?.("beforeunload", (event) => event.preventDefault(), { signal: guarding.signal });
  return work.finally(() => guarding.abort());
}
