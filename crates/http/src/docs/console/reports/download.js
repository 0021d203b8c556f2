// Saves a query's rows or groups as a CSV file for spreadsheets. A plain link could not carry the token.

import { path, send } from "../lib/api.js";
import { saveFile } from "../lib/dom.js";
import { action } from "../lib/feedback.js";

/** Leaving the page cancels the download. @param {string} view @param {URLSearchParams} query @param {AbortSignal} signal */
export function downloadButton(view, query, signal) {
  const paging = ["cursor", "limit", "page[offset]", "page[count]"];
  const whole = new URLSearchParams([...query].filter(([name]) => !paging.includes(name)));
  return action("Download CSV", async () => {
    const headers = { Accept: "text/csv; form=spreadsheet" };
    const response = await send(`${path`/v1/views/${view}`}?${whole}`, { headers, signal });
    if (!response.headers.get("Content-Type")?.startsWith("text/csv")) throw new Error("The node did not answer with CSV.");
    const file = await response.blob().catch(() => {
      throw new Error("The download was interrupted, so nothing was saved.");
    });
    saveFile(`${view}.csv`, file);
    return `${view}.csv is downloaded.`;
  });
}
