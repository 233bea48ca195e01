// One claim: its findings, sizes, traffic, mounts, settings and snapshots.

import { LATENCY, OPERATIONS, THROUGHPUT, chart } from "../chart.js";
import { h } from "../dom.js";
import { bytes, count, duration, rate } from "../format.js";
import { claimNoun, findClaim, titleOf, watch } from "../store.js";
import { table } from "../table.js";
import {
  badge,
  card,
  command,
  commandLine,
  empty,
  facts,
  finding,
  heading,
  notice,
  prose,
  some,
  tile,
  toneOf,
} from "../widgets.js";
import { SIZES, sizeOf } from "./claims.js";
import { snapshotTable, takeSnapshot } from "./snapshots.js";

export function claimPage(name) {
  const claim = findClaim(name);
  const back = h("a.back", { href: "#/claims" }, `← All ${claimNoun()}s`);
  if (!claim) return [back, heading(name), h(".card", empty("search", `This ${claimNoun()} was not found`))];
  const title = titleOf(claim);
  const query = `?volume=${encodeURIComponent(claim.volume)}`;
  const findings = (watch("findings") ?? []).filter((found) => found.claims.includes(title));
  const history = watch(`history${query}`);
  return [
    back,
    heading(
      [title, " ", badge(claim.health)],
      claim.pods.length > 0 && ["Used by ", some(claim.pods, 8)],
      takeSnapshot(claim),
    ),
    claim.why && notice(toneOf(claim.health), prose(claim.why)),
    findings.length > 0 && card("Findings", null, findings.map(finding)),
    h(
      ".grid.tiles",
      SIZES.map((size) => tile(size.title, sizeOf(claim, size.field), size.about)),
    ),
    h(
      ".grid.thirds",
      [THROUGHPUT, OPERATIONS, LATENCY].map((kind) => chart(kind, history)),
    ),
    card("Mounts", null, mounts(claim)),
    h(".grid.halves", claim.details && details(claim.details), claim.policy && policy(claim.policy)),
    card("Snapshots", null, snapshotTable(watch(`snapshots${query}`), claim)),
    command(commandLine("volume", "describe", title)),
  ];
}

function mounts(claim) {
  const figure = (title, show) => ({ title, kind: "number", cell: ({ figures }) => figures && show(figures) });
  const state = (figures) => (!figures ? "unknown" : figures.session_lost ? "failed" : "connected");
  return table({
    name: "mounts",
    rows: claim.mounts,
    key: (mount) => mount.node,
    columns: [
      { title: "Node", cell: (mount) => h("span.name", mount.node) },
      { title: "State", cell: (mount) => badge(state(mount.figures)) },
      figure("Read", ({ traffic }) => rate(traffic.read_bytes_per_second)),
      figure("Write", ({ traffic }) => rate(traffic.written_bytes_per_second)),
      figure("Not yet on disk", (figures) => bytes(figures.dirty_bytes)),
      figure("Oldest request", (figures) => duration(figures.oldest_request_seconds)),
    ],
    blank: h("p.empty", claim.details ? "Not mounted" : "Not available"),
  });
}

const details = (volume) =>
  card(
    "Volume",
    null,
    facts({
      Name: volume.name,
      "Files and directories": count(volume.inodes),
      Quota: volume.limit_bytes < volume.size_bytes && bytes(volume.limit_bytes),
      "Consistency when shared": volume.consistency,
      "Clone of": volume.source,
      Access: volume.read_only && "read-only",
      "In progress": volume.rolling_back ? "rollback" : volume.flattening && "flattening",
      "Snapshot schedule": volume.snapshot_schedule,
      "Kept after deletion": volume.trash_retention_seconds ? duration(volume.trash_retention_seconds) : "no",
    }),
  );

const policy = (options) =>
  card(
    "Storage policy",
    null,
    facts({
      Redundancy: options.redundancy,
      "Redundancy of cold data": options.cold_redundancy,
      Compression: options.compression,
      Deduplication: options.dedupe ? "on" : "off",
      Encryption: options.encryption,
      Tier: options.tier,
    }),
  );
