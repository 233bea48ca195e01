// Which nodes have mounted each volume, and the files that they lock or compete for.

import { action } from "../actions.js";
import { h } from "../dom.js";
import { capital, count, digits, duration, newer } from "../format.js";
import { claimNoun, volumeTitle, watch } from "../store.js";
import { table } from "../table.js";
import { badge, card, claimLink, empty, heading } from "../widgets.js";

/** `status::members::SILENT_SECONDS`. */
const SILENT_SECONDS = 10;

const silence = (session) => session.silent_seconds ?? 0;
const isSilent = (session) => silence(session) > SILENT_SECONDS;
const sessionName = (id) => `session ${id.split("/").at(-1)}`;
const fileName = (path, ino) => h("bdi.name", path ?? `removed file, inode ${ino}`);

const claimColumn = () => ({
  title: capital(claimNoun()),
  kind: "text",
  cell: (row) => claimLink(row.volume),
  sort: (row) => volumeTitle(row.volume),
});

export function sessionsPage() {
  const sessions = watch("sessions");
  // All sessions of a volume report the same files.
  const byVolume = new Map(sessions?.map((session) => [session.volume, session.contended ?? []]));
  const contended = [...byVolume].flatMap(([volume, files]) => files.map((file) => ({ volume, file })));
  return [
    heading("Sessions", `The nodes that have mounted each ${claimNoun()}, and their locks`),
    h(".card", sessionTable(sessions)),
    card("Locks", null, lockTable(watch("locks"), sessions)),
    contended.length > 0 && card("Files that nodes compete for", null, contentionTable(contended)),
  ];
}

const sessionTable = (sessions) =>
  table({
    name: "sessions",
    rows: sessions?.toSorted((a, b) => isSilent(b) - isSilent(a)),
    key: (session) => session.id,
    columns: [
      claimColumn(),
      {
        title: "Node",
        cell: (session) => [session.node, h("small", sessionName(session.id))],
        sort: (session) => session.node,
      },
      { title: "State", cell: state, sort: silence },
      { title: "Mount", cell: mode },
      { title: "Actions", kind: "buttons", cell: evict },
    ],
    search: (session) => [session.id, session.node, volumeTitle(session.volume)],
    blank: empty("sessions", "Nothing is mounted"),
  });

const state = (session) =>
  isSilent(session) ? [badge("silent"), h("small", `for ${duration(silence(session))}`)] : badge("connected");

const mode = ({ shared, read_leases, write_leases }) =>
  shared ? ["Shared", h("small", `leases: ${count(read_leases)} read, ${count(write_leases)} write`)] : "Exclusive";

const evict = ({ id, node, volume }) =>
  action({
    label: "Evict",
    subject: `${sessionName(id)} of ${node} from ${volumeTitle(volume)}`,
    about: "Applications on this mount get errors until the volume is mounted again. Unsynced writes are lost.",
    confirm: volumeTitle(volume),
    words: ["session", "evict", id],
    route: "sessions/evict",
    request: { id, node },
  });

const holder = (lock) => lock.node_name ?? lock.node;

/** A server of release 0.4 does not report it. */
const sessionOf = (lock) => newer(lock, "session", null);

function owner(lock) {
  const parts = [sessionOf(lock) && sessionName(sessionOf(lock)), lock.pid > 0 && `process ${lock.pid}`];
  return [holder(lock), h("small", parts.filter(Boolean).join(", "))];
}

function evictHolder(lock, sessions) {
  const session = sessions?.find(({ id }) => id === sessionOf(lock));
  return session && !lock.waits && evict(session);
}

const lockTable = (locks, sessions) =>
  table({
    name: "locks",
    rows: locks,
    key: (lock) => [lock.volume, lock.ino_exact, lock.node, sessionOf(lock), lock.pid, digits(lock, "start")].join(),
    columns: [
      { title: "File", cell: (lock) => fileName(lock.file, lock.ino_exact), sort: (lock) => lock.file ?? "" },
      claimColumn(),
      { title: "State", cell: (lock) => badge(lock.waits ? "waiting" : "held"), sort: (lock) => lock.waits },
      {
        title: "Lock",
        cell: (lock) => [`${lock.exclusive ? "Exclusive" : "Shared"} ${lock.kind}`, h("small", range(lock))],
      },
      { title: "Node", cell: owner },
      { title: "Actions", kind: "buttons", cell: (lock) => evictHolder(lock, sessions) },
    ],
    search: (lock) => [lock.file, holder(lock), volumeTitle(lock.volume)],
    blank: empty("lock", "No locks", h("p", "Only the locks on shared mounts appear here.")),
  });

function range(lock) {
  if (lock.start === 0 && lock.last === null) return "whole file";
  return `bytes ${digits(lock, "start")} to ${lock.last === null ? "the end" : digits(lock, "last")}`;
}

const contentionTable = (rows) =>
  table({
    name: "contended files",
    rows,
    key: ({ volume, file }) => `${volume} ${file.ino_exact}`,
    columns: [
      { title: "File", cell: ({ file }) => fileName(file.path, file.ino_exact) },
      claimColumn(),
      { title: "Lease recalls", kind: "number", cell: ({ file }) => count(file.recalls) },
    ],
  });
