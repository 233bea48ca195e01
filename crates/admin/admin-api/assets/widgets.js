// The small parts that pages are made of.

import { inContext } from "./cluster.js";
import { h } from "./dom.js";
import { bytes, capital, count, dateTime, duration, newer, percent, quote, share } from "./format.js";
import { icon } from "./icons.js";
import { claimNoun, errors, findClaim, titleOf, watch } from "./store.js";

const TONES = {
  good: ["healthy", "ok", "done", "connected", "held", "idle", "ready", "valid", "protected", "current", "complete"],
  warn: [
    "degraded",
    "warning",
    "away",
    "paused",
    "waiting",
    "silent",
    "stalled",
    "unreachable",
    "not ready",
    "grace",
    "behind",
    "incomplete",
    "overdue",
    "partial",
    "stopped",
  ],
  bad: ["failed", "failure", "split-brain", "expired", "full", "damaged", "refused", "failing", "at risk", "hung"],
  busy: ["running", "filling", "draining", "syncing", "demoting", "promoting", "counting", "removing"],
};

/** The color class of a state. States that this release does not know are gray. */
export const toneOf = (state) => Object.keys(TONES).find((tone) => TONES[tone].includes(state)) ?? "plain";

export const badge = (state) => h("span.badge", { class: toneOf(state) }, state === "ok" ? "OK" : capital(state));

/** A message of the server, in which backticks enclose commands. It is not capitalized: it may begin with a name. */
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", inContext(part)) : part));

export const notice = (tone, ...content) =>
  h("aside.notice", { class: tone, role: "note" }, icon(tone), h("div", content));

export const heading = (title, about, ...actions) =>
  h("header.heading", h("div", h("h1", title), h("p.muted", about)), h(".actions", actions));

/** A titled box. `extra` stands at the right of the title. */
export const card = (title, extra, ...content) =>
  h("section.card", { key: title }, h("header", h("h2", title), h(".actions", extra)), content);

export const tile = (label, value, note, extra) =>
  h(".card.tile", h("h2", label), h("p.figure", value), extra, h("small", note));

/** Labels with values. Empty values are left out. */
export function facts(values) {
  const present = Object.entries(values).filter(([, value]) => value);
  return h(
    "dl.facts",
    present.map(([label, value]) => h("div", h("dt", label), h("dd", value))),
  );
}

export const empty = (symbol, title, ...content) => h(".empty", icon(symbol), h("strong", title), content);

/** Stands in for an answer that has not arrived. */
export const pending = () =>
  errors().length ? h("p.empty", "Not available") : h("p.empty", { "aria-busy": true }, "Loading…");

/** A decorative bar. Without a `tone` it shows space, and changes color when that runs out. */
export function meter(part, whole, tone) {
  const filled = share(part, whole);
  tone ??= filled >= 0.95 ? "bad" : filled >= 0.85 ? "warn" : null;
  return h(".meter", { class: tone }, filled > 0 && h("div", { style: { width: `${100 * filled}%` } }));
}

export const usage = (part, whole, tone, show = bytes) =>
  h(".usage", show(part), h("span.muted", ` of ${show(whole)}`), meter(part, whole, tone));

const SPACE_PARTS = {
  Files: "files_bytes",
  Snapshots: "snapshots_bytes",
  Trash: "trash_bytes",
  "Held for metadata backups": "holds_bytes",
  "Dead bytes": "dead_bytes",
  Overhead: "overhead_bytes",
  "Being written or freed": "pending_bytes",
};

/** The used disk space by what it holds. A server of release 0.3 does not report it. */
export function spaceCard(size) {
  const parts = Object.entries(SPACE_PARTS).map(([label, field]) => [label, size?.parts?.[field] ?? 0]);
  const total = parts.reduce((all, [, part]) => all + part, 0);
  const row = ([label, part]) =>
    part > 0 &&
    h(
      "li",
      { key: label },
      h("span", label),
      h("span.nowrap", bytes(part), h("span.muted", ` · ${part < total / 100 ? "under 1%" : percent(part, total)}`)),
      meter(part, total, "busy"),
    );
  const sum = h("small", `${bytes(total)} with all copies`);
  return total > 0 && card("Used disk space", sum, h("ul.ranking", parts.map(row)));
}

/** A time relative to the server's clock. */
export function moment(at) {
  const age = watch("overview").at - at;
  const text = Math.abs(age) < 10 ? "just now" : age > 0 ? `${duration(age)} ago` : `in ${duration(-age)}`;
  return h("span.nowrap", { title: dateTime(at) }, text);
}

export function claimLink(name) {
  const claim = findClaim(name);
  if (!claim) return name;
  const href = `#/claims?${new URLSearchParams({ name: titleOf(claim) })}`;
  return h("a.name", { href }, claim.claim ? [h("span.muted", `${claim.namespace}/`), claim.claim] : name);
}

export const backToClaims = () => h("a.back", { href: "#/claims" }, `← All ${claimNoun()}s`);

/** The first items of a list, and the number of the others. */
export function some(items, limit, show = (item) => item) {
  const first = items.slice(0, limit).map((item, index) => [index > 0 && ", ", show(item)]);
  return [first, items.length > limit && ` and ${count(items.length - limit)} more`];
}

/** The command line for this installation. */
export function commandLine(...words) {
  const { command, flags } = watch("whoami");
  return [command, ...words.map(quote), flags].join(" ").trim();
}

/** A command to copy, or the commands of a pipeline. Each word is a box, so that lines do not break inside a flag. */
export const command = (line) =>
  h(
    ".command",
    h(
      "code",
      [line]
        .flat()
        .map(inContext)
        .join(" | ")
        .split(/( )/)
        .map((word) => (word === " " ? word : h("span", word))),
    ),
    h("button.quiet", { type: "button", title: "Copy the command", onclick: copy }, icon("copy")),
  );

async function copy({ currentTarget }) {
  const code = currentTarget.previousSibling;
  getSelection().selectAllChildren(code);
  try {
    await navigator.clipboard.writeText(code.textContent);
    toast("Copied");
  } catch {
    toast("Press Ctrl+C to copy the command");
  }
}

let toastTimer;

export function toast(text) {
  const element = document.getElementById("toast");
  element.textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => element.replaceChildren(), 4000);
}

/** A finding of `holdfast doctor`. */
export function finding(found) {
  const tone = toneOf(found.severity);
  const effects = newer(found, "effects", []).map((effect) => h("li", prose(effect)));
  return h(
    "article.finding",
    { class: tone },
    icon(found.severity === "hint" ? "hint" : tone),
    h(
      "div",
      h("h3", prose(found.summary)),
      h(
        "small",
        `${capital(found.severity)} · ${found.check}`,
        found.claims.length > 0 && [" · affects ", some(found.claims, 5, claimLink)],
      ),
      found.cause && h("p", prose(found.cause)),
      effects.length > 0 && h("ul", { "aria-label": "Effects" }, effects),
    ),
    h(".remedy", h("p", prose(found.advice)), found.command && command(found.command)),
  );
}
