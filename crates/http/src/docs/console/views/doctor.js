// The verdict and the findings of `phalanx doctor`.

import { VERDICTS } from "../app/health.js";
import { call } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { clock } from "../lib/format.js";
import { live } from "../lib/live.js";
import { badge, card, empty, heading, prose, table } from "../lib/widgets.js";

/** @import { Page } from "../lib/types.js" */
/** @typedef {{code: string, detail: string, remedy: string, nodes: number[], name?: string}} Finding */
/** @typedef {"healthy" | "standby" | "degraded" | "unavailable" | "sealed"} Verdict */
/** @typedef {{findings: Finding[], searching: boolean, verdict: Verdict, reasons: Finding[]}} Report */

// Refresh rarely, because a check may scan every unique-value claim.
const REFRESH_MS = 600_000;

/** @param {Finding[]} findings */
function list(findings) {
  if (!findings.length) return empty("No findings", "Every check has run.");
  return table(["Code", "Nodes", "Finding", "Remedy"], findings.map(({ code, nodes, detail, remedy }) => [
    badge("warn", code), nodes.join(", ") || "all", prose(detail), prose(remedy)]));
}

/** @param {Page} page */
export function doctorView({ signal }) {
  const { element, refresh } = live(signal, async () => {
    /** @type {Report} */
    const { findings, searching, verdict } = await call("/v1/doctor");
    if (searching) refresh();
    const state = searching ? "still searching" : `checked ${clock(new Date().toISOString())}`;
    return card("Findings", [badge(VERDICTS[verdict].tone, VERDICTS[verdict].title), state], list(findings));
  }, REFRESH_MS);
  const again = h("button", { type: "button" }, "Check again");
  again.addEventListener("click", refresh);
  return [heading("Doctor", "Problems to fix before running this cluster in production.", again), element];
}
