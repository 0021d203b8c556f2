// Shows a value as the JSON that the node sent.

import { h } from "./dom.js";
import { stringify } from "./json.js";

/** Closes the dialog of a `rawButton`, if one is open. */
export function closeRaw() {
  document.querySelector("dialog.raw")?.remove();
}

/** A button that opens a snapshot of the value in a dialog. @param {string} subject @param {unknown} value */
export function rawButton(subject, value) {
  const title = `JSON of ${subject}`;
  const button = h("button", { type: "button", class: "small", "aria-label": title }, "JSON");
  button.onclick = () => {
    const text = h("pre", { tabindex: 0 }, stringify(value, 2));
    const [all, close] = [h("button", {}, "Select all"), h("button", { class: "primary", autofocus: true }, "Close")];
    const dialog = h("dialog", { class: "wide raw", "aria-label": title },
      h("div", { class: "stack" }, h("h2", {}, title), text, h("div", { class: "actions" }, all, close)));
    // Offer "Select all" instead of a copy button, because the Clipboard API is unavailable on plain HTTP.
    all.addEventListener("click", () => getSelection()?.selectAllChildren(text));
    close.addEventListener("click", () => dialog.close());
    dialog.addEventListener("close", () => dialog.remove());
    document.body.append(dialog);
    dialog.showModal();
  };
  return button;
}
