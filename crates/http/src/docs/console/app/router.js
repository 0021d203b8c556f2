// The URLs of console pages. Routes live in the fragment, so they work under any path prefix.

/** @typedef {Record<string, string | number | null | undefined>} Query */

/** @param {string[]} segments @param {Query | URLSearchParams} [query] Empty values are left out. */
export function href(segments, query = {}) {
  const entries = query instanceof URLSearchParams ? [...query] : Object.entries(query).filter(([, value]) => (value ?? "") !== "");
  const search = new URLSearchParams(entries.map(([name, value]) => [name, String(value)])).toString();
  return `#/${segments.map(encodeURIComponent).join("/")}${search && `?${search}`}`;
}

export function current() {
  const [path = "", ...search] = location.hash.replace(/^#\/?/, "").split("?");
  const segments = path.split("/").filter(Boolean).map((segment) => {
    try {
      return decodeURIComponent(segment);
    } catch {
      return segment;
    }
  });
  return { segments, query: new URLSearchParams(search.join("?")) };
}

/** The current URL with some parameters set or, for null, removed. @param {Query} changed */
export function withQuery(changed) {
  const { segments, query } = current();
  for (const [name, value] of Object.entries(changed)) {
    if ((value ?? "") === "") query.delete(name);
    else query.set(name, String(value));
  }
  return href(segments, query);
}

/** Stores a view's state in the URL without reopening the view. @param {Query} changed */
export function remember(changed) {
  history.replaceState(null, "", withQuery(changed));
}

/** @param {string} address */
export function go(address) {
  location.hash = address;
}
