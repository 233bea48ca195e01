// The snapshots of all volumes.

import { h } from "../dom.js";
import { bytes, capital, plural } from "../format.js";
import { deleteSnapshot, freedBy, rollBack } from "../forms/snapshots.js";
import { clone } from "../forms/volumes.js";
import { claimNoun, findClaim, volumeTitle, watch } from "../store.js";
import { numberColumn, table } from "../table.js";
import { claimLink, empty, heading, moment, notice, prose } from "../widgets.js";

export function snapshotsPage({ report }) {
  const summary = report?.metadata?.snapshots;
  return [
    heading("Snapshots", summary && `${bytes(summary.held_bytes)} of file data is held only by snapshots`),
    summary?.failing_schedules.map((why) => notice("warn", prose(why))),
    h(".card", snapshotTable(watch("snapshots"))),
  ];
}

/** The snapshots of all volumes, or of one `claim`. */
export function snapshotTable(snapshots, claim) {
  const hint = !claim && `Open a ${claimNoun()} to take one, or to set a schedule.`;
  return table({
    name: claim ? `snapshots of this ${claimNoun()}` : "snapshots",
    rows: snapshots?.toSorted((a, b) => b.created - a.created),
    key: (row) => `${row.volume}@${row.number_exact}`,
    columns: [
      {
        title: "Snapshot",
        cell: (row) => [h("span.name", row.name), h("small", remarks(row))],
        sort: (row) => row.name,
      },
      !claim && {
        title: capital(claimNoun()),
        kind: "text",
        cell: (row) => claimLink(row.volume),
        sort: (row) => volumeTitle(row.volume),
      },
      numberColumn("Taken", "created", moment),
      numberColumn("Data", "used_bytes", bytes),
      { ...numberColumn("Deleting frees", "exclusive_bytes", bytes), cell: (row) => freedBy(row, "Not measured yet") },
      { title: "Actions", kind: "buttons", cell: (row) => !row.deleted && actions(row, findClaim(row.volume)) },
    ],
    search: !claim && ((row) => [row.name, row.volume, volumeTitle(row.volume)]),
    blank: empty("snapshots", "No snapshots", h("p", hint)),
  });
}

function remarks({ deleted, clones, flushed }) {
  const all = [deleted && "deleted", clones && `read by ${plural(clones, "clone")}`, !flushed && "only synced data"];
  return all.filter(Boolean).join(", ");
}

/** `claim` is missing if the volume was deleted. */
const actions = (snapshot, claim) => [
  clone(snapshot.volume, claim, snapshot.name),
  claim && !claim.details?.read_only && rollBack(snapshot, claim),
  deleteSnapshot(snapshot),
];
