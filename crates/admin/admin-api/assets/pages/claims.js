// The list of claims; without Kubernetes, of volumes.

import { h } from "../dom.js";
import { NONE, bytes, capital, percent, plural, rate, share } from "../format.js";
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
      sort: (claim) => share(claim.used_bytes, claim.requested_bytes),
    },
    ...sizes,
    { title: "Backup", kind: "number", cell: lastBackup, sort: (claim) => claim.details?.backups?.last_complete ?? 0 },
    {
      title: "Traffic",
      kind: "number",
      cell: (claim) => (throughput(claim) ? rate(throughput(claim)) : null),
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

const fullness = ({ details, used_bytes, requested_bytes }) =>
  details && [h("small", percent(used_bytes, requested_bytes)), meter(used_bytes, requested_bytes)];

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
