// What surrounds every page: the navigation, the theme, and the messages about failed calls.

import { signOut } from "./api.js";
import { cluster } from "./cluster.js";
import { h } from "./dom.js";
import { clock, plural } from "./format.js";
import { icon } from "./icons.js";
import { errors, isStale, watch, watchFindings } from "./store.js";
import { notice, prose, toneOf } from "./widgets.js";

const THEME = "holdfast-theme";
const root = document.documentElement;
root.style.colorScheme = localStorage.getItem(THEME) ?? "";

/** Switches between the system's theme and its opposite. */
function switchTheme() {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  root.style.colorScheme = root.style.colorScheme === opposite ? "" : opposite;
  localStorage.setItem(THEME, root.style.colorScheme);
}

export const focusContent = () => document.querySelector("main")?.focus({ preventScroll: true });

export const brand = () => h(".brand", h("img", { src: "logo.svg", alt: "" }), "Holdfast");

export function shell(pages, current, content) {
  const link = ({ id, title }) =>
    h(
      "a",
      { href: `#/${id}`, "aria-current": id === (current.parent ?? current.id) ? "page" : null },
      icon(id),
      title,
      id === "overview" && findingCount(),
    );
  return h(
    ".shell",
    h(
      "header.sidebar",
      h("button.skip", { onclick: focusContent }, "Skip to the content"),
      brand(),
      clusterName(),
      h("nav", pages.filter((page) => !page.parent).map(link)),
      account(),
    ),
    h(
      "main",
      { tabindex: -1 },
      h(".problems", { role: "alert" }, problems()),
      h(".stack", { key: location.hash, class: isStale() && "stale" }, content),
    ),
  );
}

function clusterName() {
  const known = cluster();
  return known && h(".cluster", h("strong", known.name), h("small", known.detail));
}

function findingCount() {
  const findings = watchFindings();
  if (!findings?.length) return null;
  return h(
    "span.count",
    { class: toneOf(findings[0].severity), title: plural(findings.length, "finding") },
    findings.length,
  );
}

function account() {
  const user = watch("whoami");
  const state = isStale() ? "Offline" : watch("overview") ? "Live" : "Connecting";
  return h(
    ".account",
    h(
      "div",
      h("p.pulse", { class: state === "Live" && "live" }, state),
      user && h("small", { title: user.name }, `${user.access} · ${user.version}`),
    ),
    h("button.quiet", { title: "Switch between light and dark", onclick: switchTheme }, icon("theme")),
    h("button.quiet", { title: "Sign out", onclick: signOut }, icon("leave")),
  );
}

function problems() {
  const overview = watch("overview");
  if (isStale()) {
    return notice(
      "bad",
      h("strong", "Holdfast does not answer"),
      h("p", prose(errors("overview")[0])),
      h("p", overview && `This page shows the state at ${clock(overview.at)}. `, "The console keeps trying."),
    );
  }
  const all = [...new Set([...(overview?.errors ?? []), ...errors()])];
  return (
    all.length > 0 &&
    notice(
      "warn",
      h("strong", "Some information is missing or out of date"),
      all.map((why) => h("p", prose(why))),
    )
  );
}
