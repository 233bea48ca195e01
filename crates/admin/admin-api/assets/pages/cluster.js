// Which cluster this is, its metadata replicas, and the certificates of its processes.

import { cluster, platformName } from "../cluster.js";
import { h } from "../dom.js";
import { count, dateTime, duration, plural } from "../format.js";
import { watch } from "../store.js";
import { table } from "../table.js";
import { badge, card, facts, heading, moment, notice, pending, prose } from "../widgets.js";
import { REPLICA_ROLES } from "./nodes.js";

const PHASES = {
  idle: "none is running",
  trust: "phase 1 of 3: trust the new CA",
  renew: "phase 2 of 3: renew all certificates",
  retire: "phase 3 of 3: retire the old CA",
};

export function clusterPage({ report, namespace, nodes, platform }) {
  const title = heading("Cluster", cluster()?.name);
  if (!report?.placement) return [title, h("p.empty", "Not available without the metadata leader")];
  const { metadata } = report;
  const versions = new Set(nodes.flatMap((node) => node.members.map((member) => member.figures?.version)));
  const identity = facts({
    Context: watch("whoami").context,
    ID: h("code", report.cluster),
    Installation: platformName(),
    Namespace: namespace,
    Release: [...versions.add(report.version)].filter(Boolean).sort().join(", "),
    "Feature level": `${metadata.feature_level} of ${metadata.supported_level}`,
    [platform === "standalone" ? "Running for" : "Leader running for"]: duration(report.uptime_seconds),
  });
  const ca = platform === "standalone" ? null : watch("admin", { type: "ca", action: "status" });
  return [
    title,
    (metadata.level_blockers ?? []).map((why) => notice("plain", prose(why))),
    h(".grid.halves", card("Identity", null, identity), card("Certificate authority", null, authority(ca))),
    ca !== null && card("Certificates", null, certificateTable(ca?.members)),
    metadata.replicas && card("Metadata replicas", null, replicaTable(metadata.replicas, nodes)),
  ];
}

function authority(ca) {
  if (ca === null) return h("p.empty", "A single machine needs no certificates");
  if (!ca) return pending();
  const certificates = ca.members.map((member) => member.certificate).filter(Boolean);
  const ends = certificates.map((one) => one.ca_expires).filter(Boolean);
  const signer = ca.authorities[0] ?? certificates[0]?.signed_by;
  return facts({
    Fingerprint: signer && h("code", { title: signer }, `${signer.slice(0, 24)}…`),
    Expires: ends.length > 0 && dateTime(Math.min(...ends)).slice(0, 10),
    Rotation: PHASES[ca.phase] ?? ca.phase,
    Members: count(ca.members.length),
  });
}

const troubles = ({ certificate }) => (certificate ? [...certificate.warnings, ...certificate.handshake_failures] : []);

function certificateState(member) {
  if (!member.certificate) return "unknown";
  if (member.certificate.expires < watch("overview").at) return "expired";
  return troubles(member).length ? "warning" : "valid";
}

const certificateTable = (members) =>
  table({
    name: "certificates",
    rows: members?.toSorted((a, b) => troubles(b).length - troubles(a).length),
    key: (row) => `${row.role} ${row.node}`,
    columns: [
      { title: "Node", cell: (row) => h("span.name", row.node), sort: (row) => row.node },
      { title: "Role", cell: (row) => row.role, sort: (row) => row.role },
      {
        title: "State",
        kind: "text",
        cell: (row) => [badge(certificateState(row)), troubles(row).map((why) => h("small", prose(why)))],
      },
      { title: "Renewal", cell: (row) => (row.automatic ? "automatic" : "by hand") },
      {
        title: "Expires",
        kind: "number",
        cell: (row) => row.certificate && moment(row.certificate.expires),
        sort: (row) => -(row.certificate?.expires ?? 0),
      },
    ],
    search: (row) => [row.node, row.role, certificateState(row)],
    blank: h("p.empty", "No process has reported its certificate"),
  });

const replicaTable = (replicas, nodes) =>
  table({
    name: "metadata replicas",
    rows: replicas,
    key: (replica) => replica.id,
    columns: [
      {
        title: "Replica",
        cell: ({ id, address }) => [
          h("span.name", nodes.find((node) => node.replica?.id === id)?.name ?? id),
          h("small", address),
        ],
      },
      { title: "Role", cell: ({ state }) => REPLICA_ROLES[state] ?? badge(state) },
      { title: "Behind the leader", kind: "number", cell: ({ behind }) => (behind ? plural(behind, "change") : null) },
    ],
  });
