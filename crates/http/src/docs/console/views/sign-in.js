// Asks for a token.

import { h } from "../lib/dom.js";
import { field, form, notice } from "../lib/widgets.js";

/** @param {string | undefined} reason Why the last token was refused. @param {(token: string) => void} submit */
export function signInView(reason, submit) {
  const token = h("input", { type: "password", required: true, autocomplete: "off", pattern: String.raw`\s*(Bearer +)?[!-~]+\s*` });
  return h("main", { class: "sign-in" },
    form("card stack", () => submit(token.value.trim().replace(/^Bearer +/, "")),
      h("h1", {}, "Sign in to Phalanx"),
      reason ? notice("bad", `Not signed in: ${reason}`) : null,
      field("Token", token, "An API token or a JWT. It is kept until this tab is closed."),
      h("button", { class: "primary" }, "Sign in")));
}
