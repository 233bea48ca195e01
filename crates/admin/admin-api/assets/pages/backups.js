// The backups of volumes and of the metadata, and the copy in the bucket.

import { action } from "../actions.js";
import { h } from "../dom.js";
import { bytes, count, duration, plural } from "../format.js";
import { watch, watchIfServed } from "../store.js";
import { numberColumn, table } from "../table.js";
import { badge, card, claimLink, facts, heading, moment, notice, prose, some, tile } from "../widgets.js";
import { volumeBackups } from "./volume-backups.js";

const ago = (seconds) => (seconds === null ? "None" : `${duration(seconds)} ago`);

export function backupsPage({ report, claims }) {
  if (!report?.placement) return [heading("Backups"), h("p.empty", "Not available without the metadata leader")];
  const { metadata, bucket } = report;
  const { backup_interval_seconds: interval, backup_error: error, backup_protection: protection } = metadata;
  const scheduled = interval ? watchIfServed("backups") : null;
  return [
    heading("Backups", "A volume backup has all files. A metadata backup needs the disks.", backUp()),
    volumeBackups(claims),
    error && notice("warn", h("strong", "The last scheduled metadata backup failed: "), prose(error)),
    protection?.rewrites_paused && notice("warn", "Backups hold so much space that their data is not compacted."),
    h(
      ".grid.tiles",
      tile("Metadata backup", ago(metadata.backup_age_seconds), "The last one"),
      tile(
        "Its schedule",
        interval ? `Every ${duration(interval)}` : "None",
        interval && plural(metadata.backup_failures, "failure"),
      ),
      tile(
        "Held for metadata backups",
        protection ? bytes(protection.held_bytes) : "None",
        "Rewritten data that they need",
      ),
      tile(
        "Recovery point",
        bucket ? ago(bucket.recovery_point_age_seconds) : "None",
        bucket ? "In the bucket" : "No bucket",
      ),
    ),
    scheduled !== null && card("Scheduled metadata backups", null, scheduledTable(scheduled)),
    protection &&
      card(
        scheduled === null ? "Protected metadata backups" : "Other protected metadata backups",
        null,
        protectedTable(others(scheduled)),
      ),
    bucket && bucketCard(bucket),
  ];
}

/** The protected backups that are not among the leader's scheduled ones. */
const others = (scheduled) =>
  watch("admin", { type: "backups", action: "list" })?.backups.filter(
    ({ id }) => !scheduled?.some((backup) => backup.protection_id === id),
  );

const backUp = () =>
  action({
    label: "Back up the metadata",
    about: "A backup contains the names and the small files of all volumes, so it never passes through the browser.",
    words: ["metadata", "backup", "holdfast.meta"],
  });

const name = { title: "Backup", cell: (row) => h("span.name", row.name || "unknown file") };
const data = (row) =>
  row.fault ? [badge("failed"), h("small", `Some of its data is ${row.fault}`)] : badge("protected");

const scheduledTable = (rows) =>
  table({
    name: "scheduled backups",
    rows,
    key: (row) => row.name,
    columns: [
      name,
      { title: "Data", cell: (row) => (row.protection_id === null ? badge("unprotected") : data(row)) },
      numberColumn("Taken", "created", moment),
      numberColumn("Size", "bytes", bytes),
    ],
    blank: h("p.empty", "None yet"),
  });

const protectedTable = (rows) =>
  table({
    name: "protected backups",
    rows,
    key: (row) => row.id_exact,
    columns: [
      name,
      { title: "Data", cell: data },
      { title: "Kind", cell: (row) => (row.scheduled ? "Scheduled" : "Manual") },
      numberColumn("Taken", "created", moment),
      numberColumn("Protection ends", "until", moment),
    ],
    blank: h("p.empty", "None"),
  });

const bucketCard = (bucket) =>
  card(
    "Bucket",
    badge(bucket.state),
    bucket.error && notice("warn", prose(bucket.error)),
    facts({
      Location: bucket.location,
      "Recovery point objective": duration(bucket.rpo_seconds),
      Stored: `${bytes(bucket.blob_bytes)} in ${plural(bucket.blobs, "blob")}`,
      "Waiting for upload": bytes(bucket.backlog_bytes),
      "Still uploading": bucket.syncing.length > 0 && some(bucket.syncing, 3, claimLink),
      "Not uploaded, because no tier is chosen":
        bucket.without_tier?.length > 0 && some(bucket.without_tier, 3, claimLink),
      "Damaged blobs": bucket.damaged_blobs > 0 && count(bucket.damaged_blobs),
    }),
  );
