// Snapshots, and the volumes in the trash.

import { action } from "../actions.js";
import { h } from "../dom.js";
import { bytes, capital, count, dateTime, duration, plural } from "../format.js";
import { claimNoun, isKubernetes, volumeTitle, watch } from "../store.js";
import { table } from "../table.js";
import { card, claimLink, empty, heading, moment, notice, prose } from "../widgets.js";

export function snapshotsPage({ report }) {
  const summary = report?.metadata?.snapshots;
  const deleted = watch("admin", { type: "volume", action: "list-deleted" })?.volumes ?? [];
  const trash = deleted.filter((volume) => volume.deleted_at);
  return [
    heading("Snapshots", summary && `${bytes(summary.held_bytes)} of file data is held only by snapshots`),
    summary?.failing_schedules.map((why) => notice("warn", prose(why))),
    h(".card", snapshotTable(watch("snapshots"))),
    trash.length > 0 && card("Trash", null, trashTable(trash)),
  ];
}

const number = (title, field, format) => ({
  title,
  kind: "number",
  cell: (row) => format(row[field]),
  sort: (row) => row[field],
});

/** The snapshots of all volumes, or of one `claim`. */
export function snapshotTable(snapshots, claim) {
  const hint = isKubernetes() ? "Create a VolumeSnapshot to take one." : !claim && "Open a volume to take one.";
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
      number("Taken", "created", moment),
      number("Data", "used_bytes", bytes),
      number("Deleting frees", "exclusive_bytes", bytes),
      // On Kubernetes, resources own the snapshots.
      !isKubernetes() && { title: "Actions", kind: "buttons", cell: (row) => !row.deleted && deleteSnapshot(row) },
    ],
    search: !claim && ((row) => [row.name, row.volume, volumeTitle(row.volume)]),
    blank: empty("snapshots", "No snapshots", h("p", hint)),
  });
}

function remarks({ deleted, clones, flushed }) {
  const all = [deleted && "deleted", clones && `read by ${plural(clones, "clone")}`, !flushed && "only synced data"];
  return all.filter(Boolean).join(", ");
}

export const takeSnapshot = ({ volume }) =>
  !isKubernetes() &&
  action({
    label: "Take a snapshot",
    subject: `of ${volume}`,
    about: "The snapshot shares its data with the volume, which can stay in use.",
    field: {
      label: "Name: lowercase letters, digits and hyphens",
      value: `manual-${dateTime(Date.now() / 1000).replace(/\D/g, "")}`,
      pattern: "[a-z0-9][a-z0-9\\-]{0,62}",
    },
    words: (name) => ["snapshot", "create", name, volume],
    request: (name) => ({ type: "snapshot", action: "create", name, volumes: [volume] }),
  });

const deleteSnapshot = ({ volume, name, number_exact, created, exclusive_bytes }) =>
  action({
    label: "Delete",
    subject: `snapshot ${volume}@${name}`,
    about: `Deleting it frees ${bytes(exclusive_bytes)} and cannot be undone. Its clones are not affected.`,
    confirm: name,
    words: ["snapshot", "delete", `${volume}@${name}`],
    request: { type: "snapshot", action: "delete", volume, name, number_exact, created, bypass_kubernetes: false },
  });

function timeInTrash({ trash_seconds_left, early_purge }) {
  if (early_purge === "imminent") return "moments: the disks are full";
  return duration(trash_seconds_left) + (early_purge ? ", or until writes need its space" : "");
}

const trashTable = (rows) =>
  table({
    name: "deleted volumes",
    rows,
    key: (volume) => volume.id_exact,
    columns: [
      { title: "Volume", cell: (volume) => h("span.name", volume.name) },
      number("Deleted", "deleted_at", moment),
      number("Files", "inodes", count),
      number("Data", "used_bytes", bytes),
      { ...number("Recoverable for", "trash_seconds_left", duration), cell: timeInTrash },
    ],
  });
