// Takes the user from the link. A real application gives `setToken` a function that asks its identity provider.

import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { App } from "./App.js";
import { db } from "./db.js";

const root = createRoot(document.getElementById("root")!);

function signIn(): void {
  const { user, token } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  db.setToken(token);
  const page = user && token ? <App key={user} user={user} token={token} /> : <p>Open a link that <code>npm start</code> printed.</p>;
  root.render(<StrictMode>{page}</StrictMode>);
}

addEventListener("hashchange", signIn);
signIn();
