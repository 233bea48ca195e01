// The entry point: chooses the page from the URL's fragment, draws it, and keeps it current.
//
// A page is a function that returns elements (dom.js) for the answers that it watches (store.js).

import { closeDialog } from "./actions.js";
import { refusal, signInWithCode } from "./api.js";
import { cluster } from "./cluster.js";
import { redraw, render } from "./dom.js";
import { capital } from "./format.js";
import { backupsPage } from "./pages/backups.js";
import { claimPage } from "./pages/claim.js";
import { claimsPage } from "./pages/claims.js";
import { clusterPage } from "./pages/cluster.js";
import { gatewaysPage } from "./pages/gateways.js";
import { jobsPage } from "./pages/jobs.js";
import { nodesPage } from "./pages/nodes.js";
import { overviewPage } from "./pages/overview.js";
import { sessionsPage } from "./pages/sessions.js";
import { signInPage } from "./pages/sign-in.js";
import { sitesPage } from "./pages/sites.js";
import { snapshotsPage } from "./pages/snapshots.js";
import { trashPage } from "./pages/trash.js";
import { targetPage } from "./pages/volume-backups.js";
import { focusContent, shell } from "./shell.js";
import { claimNoun, refresh, track, watch } from "./store.js";
import { heading, pending } from "./widgets.js";

const REFRESH_MS = 5000;

/**
 * `id` is both the path and the icon. `detail` draws the page when the URL has `?name=`. A page with a `parent` is reached
 * from that one, not from the navigation.
 */
const pages = () => [
  { id: "overview", title: "Overview", view: overviewPage },
  { id: "claims", title: `${capital(claimNoun())}s`, view: claimsPage, detail: claimPage },
  { id: "nodes", title: "Nodes", view: nodesPage },
  { id: "jobs", title: "Jobs", view: jobsPage },
  { id: "snapshots", title: "Snapshots", view: snapshotsPage },
  { id: "sites", title: "Sites", view: sitesPage },
  { id: "sessions", title: "Sessions", view: sessionsPage },
  { id: "gateways", title: "Gateways", view: gatewaysPage },
  { id: "backups", title: "Backups", view: backupsPage, detail: targetPage },
  { id: "cluster", title: "Cluster", view: clusterPage },
  { id: "trash", title: "Trash", view: trashPage, parent: "claims" },
];

function view() {
  if (refusal) {
    closeDialog();
    document.title = "Sign in · Holdfast";
    return signInPage(refusal);
  }
  const [path, query] = location.hash.split("?");
  const all = pages();
  const page = all.find(({ id }) => path === `#/${id}`) ?? all[0];
  const name = page.detail && new URLSearchParams(query).get("name");
  const overview = watch("overview");
  document.title = [name || page.title, cluster()?.name, "Holdfast"].filter(Boolean).join(" · ");
  if (!overview || !watch("whoami")) return shell(all, page, [heading(page.title), pending()]);
  return shell(all, page, name ? page.detail(name) : page.view(overview));
}

/** Signs in if the URL has a code, and removes the code from the browser's history. */
async function redeemCode() {
  const code = location.hash.match(/^#code=(\w+)/)?.[1];
  if (!code) return;
  history.replaceState(null, "", "#/overview");
  await signInWithCode(code);
}

let isDrawQueued = false;

// Queued, because drawing can itself cause an event, such as `blur`, that asks for another draw.
addEventListener("redraw", () => {
  if (isDrawQueued) return;
  isDrawQueued = true;
  queueMicrotask(() => {
    isDrawQueued = false;
    track(() => render(document.getElementById("app"), view()));
  });
});

addEventListener("hashchange", async () => {
  await redeemCode();
  closeDialog();
  redraw();
  focusContent();
  scrollTo(0, 0);
});

addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key !== "/" || !search || event.target.closest("input, dialog")) return;
  event.preventDefault();
  search.focus();
  search.select();
});

const refreshIfVisible = () => document.hidden || refresh();
document.addEventListener("visibilitychange", refreshIfVisible);
setInterval(refreshIfVisible, REFRESH_MS);

await redeemCode();
redraw();
