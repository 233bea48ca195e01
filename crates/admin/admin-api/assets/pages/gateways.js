// The gateways that serve volumes over S3, NFS and SMB.

import { h } from "../dom.js";
import { capital, rate, sum } from "../format.js";
import { claimNoun, isKubernetes, watchIfServed } from "../store.js";
import { table } from "../table.js";
import { badge, card, claimLink, empty, heading, prose, some } from "../widgets.js";

/** The end of a gateway's node name. */
const SUFFIX = ".gateway";

export function gatewaysPage({ nodes, claims }) {
  const running = nodes.filter((node) => node.name.endsWith(SUFFIX));
  const title = heading("Gateways", `Servers that export ${claimNoun()}s over S3, NFS or SMB`);
  const resources = isKubernetes() ? watchIfServed("gateways") : null;
  if (resources === null) return [title, h(".card", processTable(running, claims))];
  return [
    title,
    h(".card", resourceTable(resources)),
    running.length > 0 && card("Processes", null, processTable(running, claims)),
  ];
}

const resourceTable = (rows) =>
  table({
    name: "gateways",
    rows,
    key: (row) => row.name,
    columns: [
      { title: "Gateway", cell: (row) => [h("span.name", row.name), h("small", row.address)], sort: (row) => row.name },
      { title: "Protocol", cell: (row) => row.protocol, sort: (row) => row.protocol },
      {
        title: "State",
        kind: "text",
        cell: (row) => [badge(row.is_ready ? "ready" : "not ready"), row.message && h("small", prose(row.message))],
      },
      { title: "Claims", kind: "text", cell: (row) => some(row.claims, 3, claimLink) },
      { title: "Pods", kind: "number", cell: (row) => row.pods },
    ],
    blank: empty("gateways", "No gateways", h("p", "Create a Gateway resource to export claims.")),
  });

function processTable(nodes, claims) {
  const mounts = Map.groupBy(
    claims.flatMap(({ volume, mounts }) => mounts.map(({ node, figures }) => ({ volume, node, figures }))),
    (mount) => mount.node,
  );
  const of = (node) => mounts.get(node.name) ?? [];
  const traffic = (title, field) => ({
    title,
    kind: "number",
    cell: (node) => rate(sum(of(node), ({ figures }) => figures?.traffic[field] ?? 0)),
  });
  return table({
    name: "gateway processes",
    rows: nodes,
    key: (node) => node.name,
    columns: [
      {
        title: "Gateway",
        cell: (node) => h("span.name", node.name.slice(0, -SUFFIX.length)),
        sort: (node) => node.name,
      },
      { title: "Health", kind: "text", cell: (node) => [badge(node.health), node.why && h("small", prose(node.why))] },
      {
        title: `${capital(claimNoun())}s`,
        kind: "text",
        cell: (node) => some(of(node), 3, ({ volume }) => claimLink(volume)),
      },
      traffic("Read", "read_bytes_per_second"),
      traffic("Write", "written_bytes_per_second"),
    ],
    blank: empty("gateways", "No gateway is running", h("p", prose("Start one with `holdfast gateway`."))),
  });
}
