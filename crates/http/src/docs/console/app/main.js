// The frame around the views: sign-in, navigation, and routing.

import { authentication, describe, enterDrill, hasToken, setToken } from "../lib/api.js";
import { h, patch, replace, svg } from "../lib/dom.js";
import { toasts } from "../lib/feedback.js";
import { zone } from "../lib/format.js";
import { poll } from "../lib/live.js";
import { empty, failure, notice } from "../lib/widgets.js";
import { aggregatesView } from "../views/aggregates.js";
import { auditView } from "../views/audit.js";
import { backupView } from "../views/backup.js";
import { doctorView } from "../views/doctor.js";
import { effectsView } from "../effects/effects.js";
import { purgesView } from "../views/erasure.js";
import { eventsView } from "../views/events.js";
import { modulesView } from "../views/modules.js";
import { overviewView } from "../views/overview.js";
import { sagasView } from "../effects/sagas.js";
import { signInView } from "../views/sign-in.js";
import { sourcesView } from "../messaging/sources.js";
import { subscriptionsView } from "../messaging/subscriptions.js";
import { offeredTransactions, transactionsView } from "../views/transactions.js";
import { viewsView } from "../views/views.js";
import { verdict } from "./health.js";
import { idleMode, monitor, startMonitor } from "./monitor.js";
import { current, href } from "./router.js";
import { load, may, mayOpen, refresh, session, viewNames } from "./session.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Page } from "../lib/types.js" */

const RETRY_MS = 3000;
const DEPLOYMENT_POLL_MS = 5000;
const LOGO = "M4 4h4v12l-2 4-2-4zM10 4h4v12l-2 4-2-4zM16 4h4v12l-2 4-2-4z";

const operates = () => may("operate");

/** @type {{title: string, icon: string, view: (page: Page) => Child, isOffered: () => boolean, showsTypes?: boolean}[]} */
const SECTIONS = [
  { title: "Overview", icon: "M3 12h4l3-7 4 14 3-7h4", view: overviewView, isOffered: () => true },
  {
    title: "Aggregates",
    icon: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
    view: aggregatesView,
    isOffered: () => session.types.some((type) => mayOpen(type.name, null)),
    showsTypes: true,
  },
  { title: "Transactions", icon: "M4 8h15l-4-4M20 16H5l4 4", view: transactionsView, isOffered: () => offeredTransactions().length > 0 },
  { title: "Events", icon: "M13 3L5 14h6l-1 7 8-11h-6z", view: eventsView, isOffered: () => may("events", null), showsTypes: true },
  { title: "Views", icon: "M4 5h16v14H4zM4 10h16M10 10v9", view: viewsView, isOffered: () => viewNames().length > 0, showsTypes: true },
  { title: "Sagas", icon: "M4 4h6v5H4zM14 15h6v5h-6zM10 6.5h7V15M7 9v8.5h7", view: sagasView, isOffered: operates, showsTypes: true },
  { title: "Effects", icon: "M12 4a8 8 0 100 16 8 8 0 000-16zM12 8v4l3 2", view: effectsView, isOffered: operates },
  { title: "Subscriptions", icon: "M21 3L3 11l7 3 3 7zM21 3L10 14", view: subscriptionsView, isOffered: operates },
  { title: "Sources", icon: "M12 3v11M8 10l4 4 4-4M4 15v5h16v-5", view: sourcesView, isOffered: operates },
  { title: "Modules", icon: "M8 7l-5 5 5 5M16 7l5 5-5 5M13.5 5l-3 14", view: modulesView, isOffered: () => may("deploy", null) },
  { title: "Purges", icon: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5", view: purgesView, isOffered: operates },
  { title: "Backup", icon: "M3 5h18v4H3zM5 9v10h14V9M10 13h4", view: backupView, isOffered: operates },
  { title: "Doctor", icon: "M9 4h6v5h5v6h-5v5H9v-5H4V9h5z", view: doctorView, isOffered: operates },
  { title: "Audit", icon: "M12 3l7 3v6c0 4-3 7-7 9-4-2-7-5-7-9V6zM9 12l2 2 4-4", view: auditView, isOffered: operates },
];

const navigation = h("nav", { "aria-label": "Sections" });
const health = h("div", { class: "health", role: "status" });
const main = h("main", { tabindex: -1 });
const favicon = document.querySelector("link[rel=icon]");
let signedIn = new AbortController();
let opened = new AbortController();
let pageTitle = "";
/** Whether the open view may hold user state, such as a half-filled form or a reply. */
let isTouched = false;

const reopen = h("button", { type: "button", class: "small" }, "Refresh this page");
const outdated = notice("info", "A deployment has changed the types or views. ", reopen);
const enter = h("button", { type: "button", class: "small" }, "Enter the drill");
const banners = {
  drill: notice("warn", "This cluster is a drill, and its data is not production's. ", enter),
  standby: notice("info", "This cluster is a standby. It serves views and history, and takes no commands until it is promoted."),
  sealed: notice("warn", "This cluster is sealed. It refuses commands and reads, so that its standby can take over."),
};

/** @param {string} outline */
function icon(outline) {
  return svg("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: outline }));
}

/** Shows the cluster's health in the sidebar and the browser tab. */
function showHealth() {
  const { tone, title } = verdict();
  patch(health, h("a", { class: `badge ${tone}`, href: "#/" }, title));
  const alarm = tone === "bad" ? "#dc2626" : tone === "warn" && "#d97706";
  document.title = `${alarm ? `${title} · ` : ""}${pageTitle} · Phalanx`;
  const image = svg("svg", { viewBox: "2 2 20 20" }, svg("path", { d: LOGO, fill: alarm || "#6366f1" }));
  const address = `data:image/svg+xml,${encodeURIComponent(new XMLSerializer().serializeToString(image))}`;
  if (favicon?.getAttribute("href") !== address) favicon?.setAttribute("href", address);
}

function showBanner() {
  const isDrill = monitor.status.readiness?.checks?.some(({ check }) => check === "drill");
  for (const [mode, banner] of Object.entries(banners)) {
    if (mode !== (isDrill ? "drill" : idleMode())) banner.remove();
    else if (!banner.isConnected) main.prepend(banner);
  }
}

/** Renders the available sections, and returns the one named in the URL. */
function showNavigation() {
  const [name = "overview"] = current().segments;
  const section = SECTIONS.find(({ title }) => title.toLowerCase() === name);
  patch(navigation, SECTIONS.filter((one) => one.isOffered()).map((one) =>
    h("a", { href: href([one.title.toLowerCase()]), "aria-current": one === section && "page" }, icon(one.icon), one.title)));
  return section;
}

function openView() {
  opened.abort();
  opened = new AbortController();
  isTouched = false;
  const { segments: [, ...path], query } = current();
  const section = showNavigation();
  pageTitle = path.slice(0, 2).join("/") || (section?.title ?? "Not found");
  showHealth();
  if (!section) replace(main, empty("There is no such page"));
  else if (section.isOffered()) replace(main, section.view({ path, query, signal: opened.signal }));
  else replace(main, empty(`${section.title} is not available`, "Your roles do not allow it, or this node does not offer it."));
  showBanner();
}

/** Brings the open view up to date after a deployment, unless that would discard the user's work. @param {AbortSignal} signal */
async function followDeployments(signal) {
  // Ignore errors: the health badge already reports an unreachable node.
  if (!(await refresh().catch(() => false)) || signal.aborted) return;
  if (!showNavigation()?.showsTypes) return;
  if (isTouched) main.prepend(outdated);
  else openView();
}

/** @param {string} [reason] */
function signOut(reason) {
  signedIn.abort();
  opened.abort();
  setToken("");
  replace(toasts);
  document.title = "Sign in · Phalanx";
  replace(document.body, signInView(reason, (token) => {
    setToken(token);
    start();
  }));
  document.querySelector("input")?.focus();
}

function frame() {
  const { principal, roles } = session.caller;
  const skip = h("button", { class: "skip" }, "Skip to content");
  skip.addEventListener("click", () => main.focus());
  const leave = h("button", {}, "Sign out");
  leave.addEventListener("click", () => signOut());
  return h("div", { class: "frame" }, skip,
    h("aside", {}, h("a", { class: "brand", href: "#/" }, icon(LOGO), "Phalanx"), health, navigation,
      h("footer", {},
        h("span", { title: roles.join(", ") }, principal && [h("strong", {}, principal), " on "], `node ${session.node}`),
        h("span", {}, `Times in ${zone(new Date())}`),
        // With authentication on, omit the link to the API reference: a plain link cannot send the token.
        session.needsToken ? leave : h("a", { href: "docs" }, "API reference"))),
    main, toasts);
}

async function start() {
  signedIn.abort();
  signedIn = new AbortController();
  const { signal } = signedIn;
  try {
    await load();
  } catch (error) {
    if (signal.aborted) return;
    replace(document.body, h("main", { class: "sign-in" }, failure(error), h("p", { class: "quiet" }, "Trying again…")));
    setTimeout(() => signal.aborted || start(), RETRY_MS);
    return;
  }
  if (signal.aborted) return;
  replace(document.body, frame());
  startMonitor(signal);
  monitor.addEventListener("update", showHealth, { signal });
  monitor.addEventListener("update", showBanner, { signal });
  window.addEventListener("hashchange", () => {
    const before = pageTitle;
    openView();
    if (pageTitle !== before) window.scrollTo(0, 0);
    if (!main.contains(document.activeElement)) main.focus({ preventScroll: true });
  }, { signal });
  openView();
  poll(signal, () => followDeployments(signal), DEPLOYMENT_POLL_MS);
}

for (const kind of ["input", "click"]) main.addEventListener(kind, () => { isTouched = true; }, { capture: true });
reopen.addEventListener("click", () => {
  openView();
  main.focus();
});
enter.addEventListener("click", () => {
  enterDrill();
  enter.remove();
  openView();
  main.focus();
});

authentication.addEventListener("unauthenticated", (event) => {
  if (session.needsToken && hasToken()) signOut(describe(event instanceof CustomEvent ? event.detail : ""));
});

if (session.needsToken && !hasToken()) signOut();
else start();
