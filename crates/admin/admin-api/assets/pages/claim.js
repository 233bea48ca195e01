// One claim: its findings, sizes, traffic, mounts, location, settings, snapshots, backups and quotas.

import { LATENCY, OPERATIONS, THROUGHPUT, WAITS, cacheAndWaits, chart } from "../chart.js";
import { h } from "../dom.js";
import { bytes, capital, count, duration, newer, rate, sum, waiting } from "../format.js";
import { addClaim } from "../forms/claims.js";
import { changeOptions, optionsRoute } from "../forms/options.js";
import { takeSnapshot } from "../forms/snapshots.js";
import { clone, resize } from "../forms/volumes.js";
import { claimNoun, findClaim, isBlock, isKubernetes, titleOf, watch, watchFindings, watchIfServed } from "../store.js";
import { table } from "../table.js";
import {
  backToClaims,
  badge,
  card,
  command,
  commandLine,
  empty,
  facts,
  finding,
  heading,
  notice,
  pending,
  prose,
  some,
  spaceCard,
  tile,
  toneOf,
  usage,
} from "../widgets.js";
import { SIZES, hitRate, limitsReached, sizeOf } from "./claims.js";
import { pathPolicies, quotas } from "./limits.js";
import { snapshotTable } from "./snapshots.js";
import { claimBackups } from "./volume-backups.js";

export function claimPage(name) {
  const claim = findClaim(name);
  const back = backToClaims();
  if (!claim) return [back, heading(name), h(".card", empty("search", `This ${claimNoun()} was not found`))];
  const title = titleOf(claim);
  const query = `?volume=${encodeURIComponent(claim.volume)}`;
  const findings = (watchFindings() ?? []).filter((found) => found.claims.includes(title));
  const history = watch(`history${query}`);
  const spec = claim.claim && watchIfServed(`claim-specs/${encodeURIComponent(title)}`);
  const options = claim.details && watchIfServed(optionsRoute(claim));
  const isWritable = claim.details && !claim.details.read_only;
  const graphs = cacheAndWaits(history);
  return [
    back,
    heading(
      [title, " ", badge(claim.health)],
      claim.pods.length > 0 && ["Used by ", some(claim.pods, 8)],
      claim.details && isKubernetes() && !claim.claim && addClaim(claim),
      isWritable && resize(claim),
      claim.details && clone(claim.volume, claim),
    ),
    claim.details &&
      spec?.requested_bytes > claim.requested_bytes &&
      notice("plain", `Kubernetes is expanding this claim to ${bytes(spec.requested_bytes)}.`),
    findings.length > 0 && card("Findings", null, findings.map(finding)),
    claim.why && notice(toneOf(claim.health), prose(claim.why)),
    limitNotice(limitsReached(claim)),
    h(
      ".grid.tiles",
      SIZES.map((size) => tile(size.title, sizeOf(claim, size.field), size.about)),
    ),
    h(
      ".grid.thirds",
      [THROUGHPUT, OPERATIONS, LATENCY].map((kind) => chart(kind, history)),
    ),
    graphs && h(".grid.halves", { key: "cache" }, graphs),
    card("Mounts", queued(claim), mounts(claim)),
    spaceCard(claim.policy?.data_size),
    claim.policy?.stored?.location && whereabouts(claim.policy.stored.location, claim.details),
    claim.details && h(".grid.halves", details(claim, claim.details, spec, options), settings(claim, options)),
    card(
      "Snapshots",
      isWritable && [options && changeOptions(claim, "Set the schedule", "schedule"), takeSnapshot(claim)],
      snapshotTable(watch(`snapshots${query}`), claim),
    ),
    claimBackups(claim),
    isWritable && !isBlock(claim) && [quotas(claim), options && pathPolicies(claim, options)],
    command(commandLine("volume", "describe", title)),
  ];
}

const limitNotice = (names) =>
  names.length > 0 &&
  notice(
    "plain",
    `This ${claimNoun()} is at its limit (`,
    some(names, 3, (name) => h("code", name)),
    "), so its requests wait.",
  );

function queued({ traffic }) {
  const time = WAITS.series.Queued(traffic);
  return time >= 1000 && h("small", `Queued on clients and servers: ${waiting(time)}`);
}

function mounts(claim) {
  const figure = (title, show) => ({ title, kind: "number", cell: ({ figures }) => figures && show(figures) });
  const state = (figures) => (!figures ? "unknown" : figures.session_lost ? "failed" : "connected");
  const ifAny = (title, show) => claim.mounts.some(({ figures }) => figures && show(figures)) && figure(title, show);
  const unlessZero = (value, format) => (value ? format(value) : null);
  return table({
    name: "mounts",
    rows: claim.mounts,
    key: (mount) => mount.node,
    columns: [
      { title: "Node", cell: (mount) => h("span.name", mount.node) },
      { title: "State", cell: (mount) => badge(state(mount.figures)) },
      figure("Read", ({ traffic }) => rate(traffic.read_bytes_per_second)),
      figure("Write", ({ traffic }) => rate(traffic.written_bytes_per_second)),
      ifAny("Cached", (figures) => unlessZero(newer(figures, "cached_bytes"), bytes)),
      ifAny("Hits", hitRate),
      ifAny("Throttled", ({ traffic }) => unlessZero(WAITS.series.Throttled(traffic), waiting)),
      figure("Not yet on disk", (figures) => bytes(figures.dirty_bytes)),
      figure("Oldest request", (figures) => duration(figures.oldest_request_seconds)),
    ],
    blank: h("p.empty", claim.details ? "Not mounted" : "Not available"),
  });
}

/** The copies and shards by node and device class, those that are out of reach, and misplaced data. */
function whereabouts(place, volume) {
  const rest = place.stored_bytes - sum(place.nodes, (share) => share.bytes);
  const away = newer(place, "away", []);
  const isSame = (a, b) => a.node === b.node && a.class === b.class;
  const row = (share, size, state) => ({ node: share.node, class: share.class, size, state });
  const reachable = (share) => share.bytes - (away.find((one) => isSame(one, share))?.counted_bytes ?? 0);
  const rows = [
    ...place.nodes.map((share) => row(share, reachable(share), "ok")),
    row({ node: "The rest", class: null }, rest, null),
    ...away.map((share) => row(share, share.bytes, "away")),
  ].filter(({ size }) => size > 0);
  const total = sum(rows, ({ size }) => size);
  const next = place.is_moving ? "A job is moving it." : place.obstacle ? "" : "No job is moving it yet.";
  const astray = (size, what) => size > 0 && h("p", `${bytes(size)} ${what}. ${next}`);
  const notes = [
    astray(place.wrong_class_bytes, "is on disks of another class"),
    astray(place.remote_bytes, "has no copy on the volume's node"),
    !place.is_moving && place.obstacle && h("p", `The data stays where it is: ${place.obstacle}.`),
    volume?.source && h("p", "Data that this clone shares follows the placement of the volume that wrote it."),
  ].filter(Boolean);
  return card(
    "Where the data is",
    null,
    notes.length > 0 && notice("plain", notes),
    table({
      name: "shares",
      rows,
      key: (share) => `${share.node} ${share.class} ${share.state}`,
      columns: [
        { title: "Node", cell: (share) => h("span.name", share.node || "this machine") },
        { title: "Class", cell: (share) => share.class },
        away.length > 0 && { title: "State", cell: ({ state }) => state && badge(state) },
        {
          title: "Stored",
          kind: "text",
          cell: ({ size, state }) => usage(size, total, state === "away" ? "warn" : "busy"),
        },
      ],
      blank: h("p.empty", "No data on the disks"),
    }),
  );
}

/** The labels and values of the options that can change, or of the others. */
function optionFacts(options, isChangeable) {
  const text = ({ kind, value }) => (kind !== "boolean" ? value : value === "true" ? "on" : "off");
  const shown = options?.filter((option) => option.changeable === isChangeable && option.name !== "block") ?? [];
  return Object.fromEntries(shown.map((option) => [capital(option.label), text(option)]));
}

const details = (claim, volume, spec, options) =>
  card(
    "Volume",
    null,
    facts({
      Name: volume.name,
      ID: volume.id_exact,
      Mode: isBlock(claim) ? "block" : "filesystem",
      StorageClass: spec?.storage_class,
      VolumeAttributesClass: spec?.attributes_class,
      "Access modes": spec?.access_modes.join(", "),
      ...optionFacts(options, false),
      "Files and directories": !isBlock(claim) && count(volume.inodes),
      Quota: volume.limit_bytes < volume.size_bytes && bytes(volume.limit_bytes),
      "Clone of": volume.source,
      Access: volume.read_only && "read-only",
      "In progress": volume.rolling_back ? "rollback" : volume.flattening && "flattening",
    }),
  );

function settings(claim, options) {
  if (options) return card("Settings", changeOptions(claim, "Change the settings"), facts(optionFacts(options, true)));
  if (options === undefined) return card("Settings", null, pending());
  // A server of release 0.2 does not describe its options, but has some of them in the policy.
  const texts = Object.entries(claim.policy).filter(([, value]) => typeof value === "string");
  return card("Settings", null, facts(Object.fromEntries(texts)));
}
