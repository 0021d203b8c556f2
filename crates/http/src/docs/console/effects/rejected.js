// Rejected effects whose senders have no reply for a rejection. They are listed until an operator acts.

import { aggregateLink } from "../app/session.js";
import { path, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { action } from "../lib/feedback.js";
import { count } from "../lib/format.js";
import { inline } from "../lib/values.js";
import { badge, card, empty, table, time } from "../lib/widgets.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Effect } from "../lib/types.js" */

/** @param {Effect} effect */
function buttons({ id, command, target }) {
  const resend = async () => {
    const { rejection } = await post(path`/v1/effects/${id}/resend`);
    if (rejection) throw new Error(`${command} was rejected again, as ${rejection}.`);
    return `${target} has accepted ${command}.`;
  };
  const acknowledge = () => post(path`/v1/effects/${id}/acknowledge`).then(() => "The rejection is acknowledged.");
  const [sends, ends] = [`${target} will decide ${command} anew, and may accept it this time.`, "It leaves this list, and can no longer be sent again."];
  return h("div", { class: "actions end" },
    // A purge of the sender has removed the command.
    command && action("Send again", resend, { ask: { title: "Send this effect again?", text: sends, verb: "Send again" } }),
    action("Acknowledge", acknowledge, { ask: { title: "Acknowledge this rejection?", text: ends, verb: "Acknowledge" } }));
}

async function acknowledgeAll() {
  /** @type {{count: number}} */
  const answer = await post("/v1/effects/acknowledge");
  return `${count(answer.count, "rejection")} acknowledged.`;
}

/** @param {Effect[]} effects @param {Child} pager */
export function rejectedCard(effects, pager) {
  const ask = { title: "Acknowledge all rejections?", text: "They leave this list, and can no longer be sent again.", verb: "Acknowledge all" };
  const rows = effects.map((effect) => [
    aggregateLink(effect.source, effect.sequence_number),
    effect.command ? [h("strong", {}, effect.command), inline(effect.body ?? null)] : h("span", { class: "quiet" }, "purged"),
    effect.target && aggregateLink(effect.target),
    [badge("bad", effect.rejection), h("div", {}, h("small", {}, time(effect.rejected_at ?? null)))],
    buttons(effect)]);
  return card("Rejected effects", rows.length > 0 && action("Acknowledge all", acknowledgeAll, { ask }),
    rows.length
      ? table(["From", "Command", "To", "Rejection", ""], rows)
      : empty("Nothing is rejected", "A rejected effect waits here for you, unless its sender handles the rejection."),
    pager);
}
