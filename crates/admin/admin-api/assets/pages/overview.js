// The first page: whether the data is safe, what to do if not, and the last hour.

import { LATENCY, OPERATIONS, SPACE, THROUGHPUT, cacheAndWaits, chart } from "../chart.js";
import { h } from "../dom.js";
import { bytes, capital, count, duration, newer, percent, plural, rate, share } from "../format.js";
import { icon } from "../icons.js";
import { claimNoun, errors, isBlock, isStale, watch, watchFindings } from "../store.js";
import { card, claimLink, facts, finding, meter, moment, prose, spaceCard, tile, toneOf } from "../widgets.js";
import { throughput } from "./claims.js";

const FINDINGS_SHOWN = 4;
const RANKED = 5;

export function overviewPage(overview) {
  const [findings, history] = [watchFindings(), watch("history")];
  // Only the leader reports the placement, and knows the totals.
  const hasLeader = Boolean(overview.report?.placement);
  return [
    verdict(overview, findings),
    findings?.length > 0 && findingList(findings),
    hasLeader && tiles(overview),
    h(
      ".grid.halves",
      { key: "graphs" },
      [THROUGHPUT, OPERATIONS, LATENCY, SPACE].map((kind) => chart(kind, history)),
      cacheAndWaits(history),
    ),
    hasLeader && h(".grid.thirds", busiest(overview.claims), fullest(overview.claims), protection(overview.report)),
    hasLeader && spaceCard(overview.report.metadata?.data_size),
  ];
}

/** The tone and the headline. Only a current answer may say that the data is safe. */
function judge({ health, report, totals }, findings) {
  if (isStale() || toneOf(health) === "plain") return ["plain", "The state of your data is unknown"];
  if (!totals.claims && !totals.capacity_bytes) return ["plain", "Waiting for the first disk"];
  if (health === "failed" || findings?.[0]?.severity === "failure") return ["bad", "Action is needed now"];
  if (health === "degraded" || totals.unhealthy_claims > 0) return ["warn", "Working, but needs attention"];
  if (!totals.claims) return ["good", `Ready for the first ${claimNoun()}`];
  // A single copy of data or metadata works, but does not survive the loss of its disk.
  return ["good", survivalOf(report.placement)?.disks > 0 ? "Your data is safe" : "Everything is working"];
}

/** The failures that all files survive, with their metadata. Release 0.4 does not report them. */
const survivalOf = (placement) => placement && newer(placement, "survival", null);

function verdict(overview, findings) {
  const [tone, headline] = judge(overview, findings);
  // The status lists symptoms, which a cause puts better.
  const isExplained = findings?.some((found) => newer(found, "symptoms", []).length > 0);
  const why = !isStale() && (isExplained ? findings[0].summary : (findings || hasFailed()) && overview.report?.why);
  return h(
    "header.verdict",
    { class: tone },
    icon(tone),
    h("div", h("h1", headline), why && h("p", prose(why)), (!why || findings?.length > 1) && h("p", checks(findings))),
  );
}

const hasFailed = () => errors("causes").length > 0 || errors("findings").length > 0;

function checks(findings) {
  if (isStale() || hasFailed()) return "The checks cannot run.";
  if (!findings) return "Running the checks…";
  const counts = [...Map.groupBy(findings, (found) => found.severity)].map(([kind, all]) => plural(all.length, kind));
  return findings.length ? `The checks report ${counts.join(" and ")}.` : "All checks pass.";
}

function findingList(findings) {
  const rest = findings.slice(FINDINGS_SHOWN);
  return card(
    "Findings",
    null,
    findings.slice(0, FINDINGS_SHOWN).map(finding),
    rest.length > 0 && h("details", h("summary", plural(rest.length, "more finding")), rest.map(finding)),
  );
}

function tiles({ totals, claims, nodes }) {
  const taken = totals.capacity_bytes - totals.free_bytes;
  return h(
    ".grid.tiles",
    { key: "tiles" },
    tile(
      "Free space",
      bytes(totals.free_bytes),
      `${percent(taken, totals.capacity_bytes)} of ${bytes(totals.capacity_bytes)} in use`,
      meter(taken, totals.capacity_bytes),
    ),
    census(
      `${capital(claimNoun())}s`,
      "#/claims",
      claims.map((claim) => claim.health),
    ),
    census(
      "Nodes",
      "#/nodes",
      nodes.map((node) => node.health),
    ),
    census(
      "Disks",
      "#/nodes",
      nodes.flatMap((node) => node.disks.map((disk) => disk.state)),
    ),
  );
}

/** A tile that counts things by their state. */
function census(label, href, states) {
  const groups = [...Map.groupBy(states, (state) => state)].sort((a, b) => b[1].length - a[1].length);
  const note = groups.map(([state, all]) => `${groups.length > 1 ? count(all.length) : "All"} ${state}`);
  const parts = groups.map(([state, all]) => h("div", { class: toneOf(state), style: { flexGrow: all.length } }));
  return tile(h("a", { href }, label), count(states.length), note.join(", ") || "None yet", h(".meter", parts));
}

const leaders = (claims, value) =>
  claims
    .filter(value)
    .sort((a, b) => value(b) - value(a))
    .slice(0, RANKED);
const ranked = (claim, text, bar) =>
  h("li", { key: claim.volume }, claimLink(claim.volume), h("span.nowrap", text), bar);
const ranking = (title, rows, blank) =>
  card(`${title} ${claimNoun()}s`, null, rows.length ? h("ol.ranking", rows) : h("p.empty", blank));

function busiest(claims) {
  const row = (claim, _, [first]) =>
    ranked(claim, rate(throughput(claim)), meter(throughput(claim), throughput(first), "busy"));
  return ranking("Busiest", leaders(claims, throughput).map(row), "No reads or writes right now");
}

function fullest(claims) {
  const sizes = (claim) => [claim.used_bytes, claim.requested_bytes];
  const row = (claim) => ranked(claim, percent(...sizes(claim)), meter(...sizes(claim)));
  // A device can be overwritten, however much of it is allocated.
  const fullness = (claim) => !isBlock(claim) && share(...sizes(claim));
  return ranking("Fullest", leaders(claims, fullness).map(row), "No files yet");
}

/** The files with the fewest copies may have all that they should, while others lack some. */
const fewestCopies = ({ copies_now, copies, at_risk }) =>
  at_risk && copies_now >= copies ? `${copies_now}; some files are at risk` : `${copies_now} of ${copies}`;

function protection({ data, metadata, scrub, bucket, placement }) {
  const age = (seconds) => (seconds === null ? "none" : `${duration(seconds)} ago`);
  const survival = survivalOf(placement);
  return card(
    "Protection",
    null,
    facts({
      "Fewest copies of any file": data.groups > 0 && fewestCopies(data),
      "Lost disks that all files survive": survival && count(survival.disks),
      "Survives the loss of a zone": survival && { true: "yes", false: "no" }[newer(survival, "zone", null)],
      "Metadata replicas": metadata && count(metadata.copies),
      "Last metadata backup": metadata && age(metadata.backup_age_seconds),
      "Recovery point in the bucket": bucket && age(bucket.recovery_point_age_seconds),
      "Last scrub": scrub && (scrub.last_pass ? moment(scrub.last_pass) : "none"),
      Snapshots: metadata && count(metadata.snapshots.snapshots),
    }),
  );
}
