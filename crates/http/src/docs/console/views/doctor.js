// The findings of `phalanx doctor`.

import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { clock } from "../lib/format.js";
import { live } from "../lib/live.js";
import { badge, card, empty, heading, table } from "../lib/widgets.js";

/** @import { Page } from "../lib/types.js" */
/** @typedef {{code: string, detail: string, remedy: string, nodes: number[]}} Finding */

// Refresh rarely, because a check may scan every unique-value claim.
const REFRESH_MS = 600_000;

/** Renders text between backticks as code. @param {string} text */
function prose(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

/** @param {Finding[]} findings */
function list(findings) {
  if (!findings.length) return empty("No findings", "Every check has run.");
  return table(["Code", "Nodes", "Finding", "Remedy"], findings.map(({ code, nodes, detail, remedy }) => [
    badge("warn", code), nodes.join(", ") || "all", prose(detail), prose(remedy)]));
}

/** @param {Page} page */
export function doctorView({ signal }) {
  const { element, refresh } = live(signal, async () => {
    /** @type {{findings: Finding[], searching: boolean}} */
    const { findings, searching } = await call("/v1/doctor");
    if (searching) refresh();
    return card("Findings", searching ? "still searching" : `checked ${clock(new Date().toISOString())}`, list(findings));
  }, REFRESH_MS);
  const again = h("button", { type: "button" }, "Check again");
  again.addEventListener("click", refresh);
  return [heading("Doctor", "Problems to fix before running this cluster in production.", again), element];
}
