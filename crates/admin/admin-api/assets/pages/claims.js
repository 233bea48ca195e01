// The list of claims; without Kubernetes, of volumes.

import { CACHE } from "../chart.js";
import { h } from "../dom.js";
import { NONE, bytes, capital, newer, percent, plural, rate, share } from "../format.js";
import { create } from "../forms/volumes.js";
import { claimNoun, isBlock, titleOf } from "../store.js";
import { table } from "../table.js";
import { badge, claimLink, empty, heading, meter, moment, some } from "../widgets.js";
import { isUncovered } from "./volume-backups.js";

/** The four sizes of a claim. */
export const SIZES = [
  { title: "Requested", field: "requested_bytes", about: "The size limit; no space is reserved" },
  { title: "Used", field: "used_bytes", about: "File data, as df shows it" },
  { title: "Stored", field: "stored_bytes", about: "Disk space of all copies" },
  { title: "Reclaimable", field: "reclaimable_bytes", about: "File data that only snapshots hold" },
];

/** Without an answer from the leader, the sizes are not known. */
export const sizeOf = (claim, field) => (claim.details ? bytes(claim[field]) : NONE);

export const throughput = ({ traffic }) => traffic.read_bytes_per_second + traffic.written_bytes_per_second;

/** The part of the bytes that the read cache has served, if it was asked. */
export function hitRate({ traffic }) {
  const [hits, misses] = Object.values(CACHE.series).map((of) => of(traffic));
  return hits + misses > 0 ? percent(hits, hits + misses) : null;
}

/** The options whose limits slow the claim down now. */
export const limitsReached = ({ mounts }) => [
  ...new Set(mounts.flatMap(({ figures }) => (figures ? newer(figures, "at_limits", []) : []))),
];

const urgency = (claim) => ({ healthy: 0, degraded: 2, failed: 3 })[claim.health] ?? 1;
const nodesOf = (claim) => claim.mounts.map((mount) => mount.node);

export function claimsPage({ claims, totals, errors }) {
  const noun = claimNoun();
  const sizes = SIZES.map(({ title, field, about }) => ({
    title,
    about,
    kind: "number",
    cell: (claim) => sizeOf(claim, field),
    sort: (claim) => claim[field],
  }));
  const columns = [
    {
      title: capital(noun),
      cell: (claim) => [claimLink(claim.volume), h("small", isBlock(claim) && "block, ", users(claim))],
      sort: titleOf,
    },
    { title: "Health", cell: (claim) => badge(claim.health), sort: urgency },
    {
      title: "Full",
      cell: fullness,
      sort: (claim) => (isBlock(claim) ? -1 : share(claim.used_bytes, claim.requested_bytes)),
    },
    ...sizes,
    { title: "Backup", kind: "number", cell: lastBackup, sort: (claim) => claim.details?.backups?.last_complete ?? 0 },
    {
      title: "Traffic",
      kind: "number",
      cell: traffic,
      sort: throughput,
    },
  ];
  return [
    heading(
      `${capital(noun)}s`,
      [plural(claims.length, noun), totals.used_bytes > 0 && ` with ${bytes(totals.used_bytes)} of file data`],
      h("a.button", { href: "#/trash" }, "Trash"),
      create(),
    ),
    h(
      ".card",
      table({
        name: `${noun}s`,
        rows: claims.toSorted((a, b) => urgency(b) - urgency(a)),
        key: (claim) => claim.volume,
        columns,
        search: (claim) => [titleOf(claim), claim.volume, claim.health, ...claim.pods, ...nodesOf(claim)],
        blank: errors.length ? empty("plain", `The ${noun}s are not known`) : empty("claims", `No ${noun}s yet`),
      }),
    ),
  ];
}

function fullness(claim) {
  const sizes = [claim.used_bytes, claim.requested_bytes];
  // A device can be overwritten, however much of it is allocated.
  if (isBlock(claim)) return h("small", `${percent(...sizes)} allocated`);
  return claim.details && [h("small", percent(...sizes)), meter(...sizes)];
}

function traffic(claim) {
  const note = limitsReached(claim).length ? "at its limit" : hitRate(claim) && `${hitRate(claim)} hits`;
  return throughput(claim) || note ? [rate(throughput(claim)), h("small", note)] : null;
}

function lastBackup(claim) {
  const backups = claim.details?.backups;
  if (!backups) return null;
  if (isUncovered(claim)) return h("span.nowrap", "No plan");
  return backups.overdue ? badge("overdue") : backups.last_complete ? moment(backups.last_complete) : "None yet";
}

function users(claim) {
  if (claim.pods.length) return some(claim.pods, 1);
  return claim.mounts.length ? ["on ", some(nodesOf(claim), 2)] : claim.details && "not mounted";
}
