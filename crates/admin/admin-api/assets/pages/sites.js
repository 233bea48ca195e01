// Other sites, and the replications to them.

import { action } from "../actions.js";
import { h } from "../dom.js";
import { bytes, capital, duration, plural, rate } from "../format.js";
import { claimNoun, volumeTitle } from "../store.js";
import { table } from "../table.js";
import { badge, card, claimLink, empty, heading, meter, moment, notice, prose, some } from "../widgets.js";

export function sitesPage({ report }) {
  if (!report?.placement) return [heading("Sites"), h("p.empty", "Not available without the metadata leader")];
  if (!report.replication) {
    const hint = prose("To replicate volumes to another cluster, begin with `holdfast site export`.");
    return [heading("Sites"), h(".card", empty("sites", "No other sites", h("p", hint)))];
  }
  const { replicator, sites, replications } = report.replication;
  // A site's message already explains why its replications are stalled.
  const explained = sites.map((site) => site.message);
  const troubled = replications.filter((one) => !one.paused && !explained.includes(one.message));
  return [
    heading("Sites", replicator && `The replicator runs on ${replicator}`),
    sites.map((site) => problem("warn", site)),
    troubled.map((one) => problem(one.state === "split-brain" ? "bad" : "warn", one)),
    replications.map(({ name, warning }) => problem("warn", { name, message: warning })),
    card("Replications", null, replicationTable(replications)),
    card("Other sites", null, siteTable(sites)),
  ];
}

const problem = (tone, { name, message }) => message && notice(tone, h("strong", `${name}: `), prose(message));

const replicationTable = (rows) =>
  table({
    name: "replications",
    rows,
    key: (row) => row.name,
    columns: [
      {
        title: "Replication",
        cell: (row) => [h("span.name", row.name), h("small", `${DIRECTIONS[row.role] ?? "with"} ${row.site}`)],
        sort: (row) => row.name,
      },
      { title: `${capital(claimNoun())}s`, kind: "text", cell: (row) => some(row.volumes, 3, claimLink) },
      { title: "Role", cell: (row) => capital(row.role), sort: (row) => row.role },
      { title: "State", cell: (row) => [badge(row.state), h("small", remark(row))], sort: (row) => row.state },
      { title: "Lag", about: "The age of the newest snapshot that both sites have, and its objective", cell: lag },
      { title: "Actions", kind: "buttons", cell: (row) => [changeRole(row), pauseOrResume(row)] },
    ],
    search: (row) => [row.name, row.site, ...row.volumes.map(volumeTitle)],
    blank: empty("sites", "No replications", h("p", prose("Run `holdfast replication create` at both sites."))),
  });

const DIRECTIONS = { primary: "to", secondary: "from" };

function remark({ conflicts, state, transferred_bytes }) {
  if (conflicts > 0) return plural(conflicts, "conflict");
  return state === "syncing" && `${bytes(transferred_bytes)} so far`;
}

function lag({ lag_seconds, rpo_seconds, rpo_met }) {
  if (lag_seconds === null) return h("span.muted", "No recovery point yet");
  const bar = meter(lag_seconds, rpo_seconds, rpo_met ? "good" : "bad");
  return h(".usage", duration(lag_seconds), h("span.muted", ` of ${duration(rpo_seconds)}`), bar);
}

const pauseOrResume = ({ name, paused }) =>
  action({
    label: paused ? "Resume" : "Pause",
    subject: `replication ${name}`,
    about: paused ? "The transfer continues where it stopped." : "The lag grows until you resume the replication.",
    words: ["replication", paused ? "resume" : "pause", name],
    request: { type: "replication", action: "change", name, change: { type: "set", paused: !paused } },
  });

const ROLE_CHANGES = {
  "split-brain": ["resync", "This site gives way. Its state is kept as a snapshot, and it follows the other site."],
  primary: ["demote", "Stop the applications first. After the last transfer, promote the other site."],
  secondary: ["promote", "Demote the other site first. If it is lost, add --force, which loses its latest changes."],
};

/** A failover has steps at both sites, so the dialog only shows the command. */
function changeRole({ name, role, state }) {
  const [verb, about] = ROLE_CHANGES[state] ?? ROLE_CHANGES[role] ?? [];
  return verb && action({ label: capital(verb), subject: name, about, words: ["replication", verb, name] });
}

const siteTable = (rows) =>
  table({
    name: "sites",
    rows,
    key: (site) => site.name,
    columns: [
      { title: "Site", cell: (site) => [h("span.name", site.name), h("small", site.address)] },
      { title: "State", cell: (site) => badge(site.connected ? "connected" : "unreachable") },
      { title: "Last contact", kind: "number", cell: (site) => site.last_contact && moment(site.last_contact) },
      { title: "Limit", kind: "number", cell: (site) => site.bandwidth_limit && rate(site.bandwidth_limit) },
      { title: "Sent", kind: "number", cell: (site) => bytes(site.sent_bytes) },
      { title: "Received", kind: "number", cell: (site) => bytes(site.received_bytes) },
    ],
  });
