// Nodes with their processes, whether each can be turned off, and all disks.

import { action } from "../actions.js";
import { h } from "../dom.js";
import { bytes, count, duration, newer, plural, quote, share, sum } from "../format.js";
import { icon } from "../icons.js";
import { isKubernetes, isStale } from "../store.js";
import { table } from "../table.js";
import { badge, card, claimLink, empty, heading, meter, prose, some, tile, usage } from "../widgets.js";

export const REPLICA_ROLES = { leads: "leader", follows: "follower", learns: "learner" };

/** `null` if it is not known: a disk that is away reports no free space. */
const taken = ({ state, data_bytes, free_bytes }) =>
  !data_bytes || (state === "away" && !free_bytes) ? null : data_bytes - free_bytes;

const pathOf = (disk) => disk.device ?? disk.path;

/** The start of a disk's ID, which is enough for people. */
export const shortId = (uuid) => uuid.slice(0, 8);

export function nodesPage({ nodes, report, totals, errors }) {
  const disks = nodes.flatMap((node) =>
    node.disks.map((disk) => {
      const job = drainJob(disk, report?.placement);
      return { disk, node, job, drain: job?.kind === "remove" ? "removing" : drainOf(disk, report?.placement) };
    }),
  );
  const noDisks = errors.length
    ? empty("plain", "The disks are not known")
    : empty("nodes", "No disks yet", h("p", "A disk appears here when the agent of its node has started."));
  return [
    heading(
      "Nodes and disks",
      disks.length > 0 &&
        `${plural(nodes.length, "node")}, ${plural(disks.length, "disk")}, ${bytes(totals.free_bytes)} free`,
    ),
    h(".card", nodeTable(nodes)),
    classTiles(disks),
    card("Disks", disks.length > 1 && rebalance(), diskTable(disks, noDisks)),
    readCaches(nodes),
  ];
}

const nodeTable = (nodes) =>
  table({
    name: "nodes",
    rows: nodes,
    key: (node) => node.name,
    columns: [
      {
        title: "Node",
        cell: (node) => [h("span.name", node.name), h("small", nodeNote(node))],
        sort: (node) => node.name,
      },
      { title: "Health", cell: nodeHealth, sort: (node) => node.health, kind: "text" },
      {
        title: "Processes",
        cell: (node) =>
          h(
            ".tags",
            node.members.map((member) => process(member, node)),
          ),
        kind: "text",
      },
      { title: "Can be turned off now", cell: turnOff, kind: "text" },
      { title: "Actions", kind: "buttons", cell: (node) => [node.storage && nodeAction(node)] },
    ],
    search: (node) => [node.name, node.health, node.storage?.zone],
    blank: empty("nodes", "No node has reported"),
  });

function nodeNote({ storage, disks }) {
  const size = disks.length ? bytes(sum(disks, (disk) => disk.data_bytes)) : "no disks";
  return storage?.zone ? `${storage.zone} · ${size}` : size;
}

function nodeHealth({ health, why, storage }) {
  const notes = [why, storage?.message].filter(Boolean);
  return [
    h(".tags", badge(health), storage && storage.state !== "active" && badge(storage.state)),
    notes.map((note) => h("small", prose(note))),
  ];
}

function process({ role, silent, age_seconds, figures }, { replica }) {
  const part = role === "metadata" && REPLICA_ROLES[replica?.state];
  const title = figures && `Holdfast ${figures.version}, Linux ${figures.kernel}`;
  return h(
    "span.tag",
    { class: silent ? "warn" : "plain", title },
    role,
    silent ? `: silent for ${duration(age_seconds)}` : part && ` ${part}`,
  );
}

function turnOff(node) {
  if (isStale()) return "Unknown";
  const [tone, answer] = node.can_turn_off ? ["good", "Yes"] : ["warn", "No"];
  return [
    h("span.answer", { class: tone }, icon("power"), answer),
    waitingVolumes(node),
    node.turn_off_note && h("small", prose(node.turn_off_note)),
  ];
}

/** The volumes that are unavailable without a node, whether or not the cluster can spare it. */
function waitingVolumes(node) {
  const volumes = newer(node, "waiting_volumes", []);
  const label = node.storage?.online ? "Unavailable while it is off: " : "Waiting for it now: ";
  return volumes.length > 0 && h("p.waiting.warn", label, some(volumes, 5, claimLink));
}

function nodeAction({ name, storage }) {
  if (storage.state === "removed") return null;
  const drains = storage.state === "active";
  const spec = {
    label: drains ? "Drain" : "Undrain",
    subject: `node ${name}`,
    about: drains
      ? "Prepares the node for a shutdown. Only data that would not survive its loss is copied."
      : "Returns the node to normal use.",
  };
  if (isKubernetes()) {
    // The operator follows the Node, and would undo a request to the API.
    const line = drains
      ? `kubectl drain ${quote(name)} --ignore-daemonsets --delete-emptydir-data`
      : `kubectl uncordon ${quote(name)}`;
    return action({
      ...spec,
      about: `${spec.about} Kubernetes controls this, so run the command yourself.`,
      lines: [line],
    });
  }
  const request = { type: "update-nodes", nodes: [{ name, intent: drains ? "drain" : "stay" }] };
  return action({ ...spec, words: ["node", spec.label.toLowerCase(), name], request });
}

const drainJob = ({ uuid }, placement) =>
  placement?.jobs.find(({ kind, target }) => ["drain", "remove"].includes(kind) && target === uuid);

function drainOf({ uuid }, placement) {
  if (placement?.drained_disks.includes(uuid)) return "drained";
  return placement?.draining_disks.includes(uuid) && "draining";
}

/** The free space of each device class, if there are several. It counts the disks that take data. */
function classTiles(rows) {
  const classes = [...Map.groupBy(rows, ({ disk }) => disk.class ?? "unknown")].sort(([a], [b]) => a.localeCompare(b));
  const classTile = ([name, all]) => {
    const usable = all.filter(({ disk, drain }) => ["ok", "filling"].includes(disk.state) && drain !== "drained");
    const [size, free] = ["data_bytes", "free_bytes"].map((field) => sum(usable, ({ disk }) => disk[field]));
    const note = `of ${bytes(size)} on ${plural(usable.length, "disk")}`;
    return tile(`Free in class ${name}`, bytes(free), note, meter(size - free, size));
  };
  return classes.length > 1 && h(".grid.tiles", { key: "classes" }, classes.map(classTile));
}

const diskTable = (rows, blank) =>
  table({
    name: "disks",
    rows,
    key: ({ disk }) => disk.uuid,
    columns: [
      {
        title: "Disk",
        cell: ({ disk }) => [h("span.name", { title: disk.uuid }, shortId(disk.uuid)), h("small", pathOf(disk))],
      },
      { title: "Node", cell: ({ node }) => node.name, sort: ({ node }) => node.name },
      { title: "Class", cell: ({ disk }) => disk.class, sort: ({ disk }) => disk.class ?? "" },
      {
        title: "State",
        cell: ({ disk, drain }) => h(".tags", badge(disk.state), drain && badge(drain)),
        sort: ({ disk }) => disk.state,
      },
      {
        title: "Used",
        kind: "text",
        cell: ({ disk }) => (taken(disk) === null ? null : usage(taken(disk), disk.data_bytes)),
        sort: ({ disk }) => share(taken(disk) ?? 0, disk.data_bytes),
      },
      { title: "Actions", kind: "buttons", cell: diskActions },
    ],
    blank,
  });

function readCaches(nodes) {
  const rows = nodes
    .flatMap((node) => node.members.filter((member) => member.figures && !member.silent))
    .map(({ node, role, figures }) => ({ node, role, cache: newer(figures, "read_cache", null) }))
    .filter((row) => row.cache);
  // A cache is meant to be full.
  const state = ({ state, error }) => [
    badge({ full: "ready", "disk-full": "low on space" }[state] ?? state),
    h("small", error),
  ];
  const counter = (title, field) => ({ title, kind: "number", cell: ({ cache }) => count(cache[field]) });
  const columns = [
    {
      title: "Node",
      cell: ({ node, role, cache }) => [h("span.name", node), h("small", `${role} · ${cache.dir}`)],
      sort: (row) => row.node,
    },
    { title: "State", kind: "text", cell: ({ cache }) => state(cache), sort: ({ cache }) => cache.state },
    { title: "Used", kind: "text", cell: ({ cache }) => usage(cache.used_bytes, cache.size_bytes, "busy") },
    counter("Rejected entries", "rejected_entries"),
    counter("Timeouts", "timeouts"),
  ];
  const key = (row) => `${row.node} ${row.role}`;
  return rows.length > 0 && card("Read caches", null, table({ name: "caches", rows, key, columns }));
}

function diskActions({ disk, node, job, drain }) {
  const { uuid } = disk;
  const work = job?.kind === "remove" ? "removal" : "drain";
  const canceled = job ? ` This cancels its ${work}, job ${job.id_exact}.` : "";
  const button = (label, about, confirm, options) =>
    action({
      label,
      subject: `disk ${shortId(uuid)} of ${node.name}`,
      about,
      confirm,
      words: ["disk", label.toLowerCase(), uuid],
      request: { type: `${label.toLowerCase()}-disk`, disk: uuid, ...options },
    });
  return [
    action({
      label: "Set class",
      subject: `of disk ${shortId(uuid)} of ${node.name}`,
      about: "The data of volumes that ask for a class moves if the disk no longer has it.",
      fields: () => [
        {
          name: "class",
          label: "Device class",
          value: disk.class ?? "auto",
          choices: ["nvme", "ssd", "hdd", ["auto", "as the agent reports it"]],
        },
      ],
      filled: (values) => ({
        words: ["disk", "class", uuid, values.class],
        request: { type: "set-disk-class", disk: uuid, class: values.class },
      }),
    }),
    drain
      ? button("Undrain", `Lets the disk store data again.${canceled}`)
      : button("Drain", "Moves all data off the disk and keeps it empty. The data keeps all its copies."),
    button(
      "Remove",
      "Moves all data off the disk, then retires it. It must be erased before it is used again.",
      shortId(uuid),
    ),
    button(
      "Fail",
      "Retires a broken disk at once and rebuilds its data from other copies. This cannot be undone.",
      shortId(uuid),
      { accept_data_loss: false },
    ),
  ];
}

const rebalance = () =>
  action({
    label: "Rebalance",
    subject: "the disks",
    about: "Starts a job that moves data from fuller disks to emptier ones.",
    words: ["disk", "rebalance"],
    request: { type: "rebalance" },
  });
