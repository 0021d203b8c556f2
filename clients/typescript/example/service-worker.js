// Serves the page's own files from the cache when the network fails. Requests to the node pass untouched.

self.addEventListener("fetch", (/** @type {any} */ event) => {
  /** @type {Request} */
  const request = event.request;
  if (request.destination !== "document" && request.destination !== "script") return;
  const cached = async () => (await caches.match(request, { ignoreSearch: true })) ?? Response.error();
  event.respondWith(fetch(request).catch(cached));
});
