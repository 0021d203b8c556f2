// Action buttons, with a confirmation dialog, one request at a time, and a result message.

import { describe } from "./api.js";
import { h, replace } from "./dom.js";
import { changes } from "./live.js";
import { form } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Tone } from "./types.js" */

const TOAST_MS = 6000;
const ERROR_TOAST_MS = 20_000;

export const toasts = h("div", { class: "toasts", "aria-live": "polite" });

/** Shows a message, replacing the previous and possibly outdated one. @param {Tone} tone @param {string} text */
export function toast(tone, text) {
  const element = h("div", { class: `notice ${tone}` }, text);
  replace(toasts, element);
  setTimeout(() => element.remove(), tone === "bad" ? ERROR_TOAST_MS : TOAST_MS);
}

/** @typedef {{title: string, text: Child, verb: string, refusal?: string}} Confirmation */

/** @param {Confirmation} question @returns {Promise<boolean>} */
export function confirm({ title, text, verb, refusal = "Cancel" }) {
  const cancel = h("button", { type: "button", autofocus: true }, refusal);
  const dialog = h("dialog", { "aria-label": title });
  dialog.append(form("stack", () => dialog.close("yes"), h("h2", {}, title), h("p", {}, text),
    h("div", { class: "actions" }, cancel, h("button", { class: "primary" }, verb))));
  cancel.addEventListener("click", () => dialog.close());
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    });
  });
}

/**
 * A button that runs `work` and shows the message that it returns, or its error.
 * @param {string} label @param {() => Promise<string>} work
 * @param {{ask?: Confirmation, className?: string, name?: string}} [options] `name` is the label for screen readers.
 */
export function action(label, work, { ask, className, name } = {}) {
  const button = h("button", { type: "button", class: className, "aria-label": name, title: name }, label);
  button.onclick = async ({ currentTarget, detail }) => {
    // Ignore the second click of a double click: the page may have changed since the first, so that it hits another
    // button.
    if (!(currentTarget instanceof Element) || detail > 1 || currentTarget.hasAttribute("aria-busy")) return;
    if (ask && !(await confirm(ask))) return;
    currentTarget.setAttribute("aria-busy", "true");
    try {
      toast("good", await work());
    } catch (error) {
      toast("bad", describe(error));
    }
    currentTarget.removeAttribute("aria-busy");
    changes.dispatchEvent(new Event("change"));
  };
  return button;
}
