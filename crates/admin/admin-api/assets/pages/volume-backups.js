// Volume backups: targets, plans and restores, and the backups of one target or claim.

import { h } from "../dom.js";
import { bytes, capital, duration, newer, plural, sum } from "../format.js";
import { backUpNow, cancelRestore, createPlan, restore, savedTitle } from "../forms/backups.js";
import { claimNoun, findClaim, isKubernetes, titleOf, volumeTitle, watch, watchOnce } from "../store.js";
import { numberColumn, table } from "../table.js";
import { badge, card, claimLink, empty, heading, moment, notice, prose, some, usage } from "../widgets.js";

/** The leader reports nothing until there is a target. */
const current = () => watch("overview").report?.volume_backups ?? { targets: [], plans: [], restores: [] };

export const isUncovered = (claim) => claim.details?.backups?.plans.length === 0;

const remark = (text) => text && h("small", prose(text));

export function volumeBackups(claims) {
  const { worker, targets, plans, restores } = current();
  if (!targets.length) {
    const how = isKubernetes() ? "Set the chart value `cluster.backupTargets`." : "Run `holdfast backup target add`.";
    return card("Volume backups", null, empty("backups", `No ${claimNoun()} is backed up`, h("p", prose(how))));
  }
  const uncovered = claims.filter(isUncovered).map((claim) => claim.volume);
  return [
    !worker && notice("warn", "No volume backup or restore can run, because no replicator is running."),
    uncovered.length > 0 && notice("plain", "No plan covers ", some(uncovered, 8, claimLink), "."),
    restores.length > 0 && card("Restores", null, restoreTable(restores)),
    card("Backup plans", null, planTable(plans, "backup plans", "None yet")),
    card("Backup targets", null, targetTable(targets)),
  ];
}

/** The cards on the page of a claim. */
export function claimBackups(claim) {
  if (!claim.details?.backups) return null;
  const { worker, targets, plans } = current();
  const own = plans.filter((plan) => claim.details.backups.plans.includes(plan.name));
  const writable = targets.filter((target) => !target.read_only).map((target) => target.name);
  return [
    card(
      "Backup plans",
      !own.length && !isKubernetes() && writable.length > 0 && createPlan(claim, writable, plans),
      planTable(own, "its plans", `No backup plan covers this ${claimNoun()}`),
    ),
    targets.length > 0 && worker && card("Backups", null, backupTable(backupsOf(claim, own), false)),
  ];
}

/** Listing a bucket costs requests, so a list is loaded again only when one of `plans` has taken a backup. */
function listBackups(filter, plans) {
  const version = Math.max(0, ...plans.map((plan) => plan.last_complete?.taken ?? 0));
  return watchOnce(`volume-backups?${new URLSearchParams(filter)}`, version);
}

/** The backups of a claim, each without its other volumes. Its plans also have those from before a rename. */
function backupsOf(claim, plans) {
  const filters = [{ volume: titleOf(claim) }, ...plans.map(({ name, target }) => ({ target, plan: name }))];
  const lists = filters.map((filter) => listBackups(filter, plans)).filter(Boolean);
  const isOwn = (volume) => {
    const origin = newer(volume, "origin", null);
    if (!origin) return savedTitle(volume) === titleOf(claim);
    return origin.cluster === watch("overview").report.cluster && origin.volume_id === claim.details.id;
  };
  const own = [...new Map(lists.flat().map((backup) => [backupKey(backup), backup])).values()]
    .map((backup) => ({ ...backup, volumes: backup.volumes.filter(isOwn) }))
    .filter((backup) => backup.volumes.length > 0);
  // A list that has not arrived must not pass for an empty one.
  return own.length > 0 || lists.length === filters.length ? own.sort((a, b) => b.taken - a.taken) : undefined;
}

const backupKey = ({ target, id }) => `${target} ${id}`;

/** A volume of a plan. If it is deleted, another volume may have its name. */
function plannedVolume(plan, name) {
  const plans = findClaim(name)?.details?.backups?.plans;
  return plans && !plans.includes(plan.name) ? `${name} (deleted)` : claimLink(name);
}

export function targetPage(target) {
  const plans = current().plans.filter((plan) => plan.target === target);
  return [
    h("a.back", { href: "#/backups" }, "← All targets"),
    heading(`Backups in ${target}`, "Including those of other clusters"),
    h(".card", backupTable(listBackups({ target }, plans), true)),
  ];
}

function planState({ state, overdue, at_risk, message, progress }) {
  const flags = [overdue && "overdue", at_risk && "at risk"].filter(Boolean);
  const shown = state === "idle" && flags.length ? flags : [state, ...flags];
  return [
    shown.map((one) => [badge(one), " "]),
    remark(message ?? at_risk ?? (progress && bytes(progress.done_bytes))),
  ];
}

const scheduleText = ({ schedule, at, time_zone: zone }) =>
  at || zone ? `${schedule} at ${at ?? "00:00"} ${zone ?? "UTC"}` : schedule;

const planTable = (rows, name, blank) =>
  table({
    name,
    rows,
    key: (row) => row.name,
    columns: [
      {
        title: "Plan",
        cell: (row) => [h("span.name", row.name), h("small", `${scheduleText(row)} to ${row.target}`)],
        sort: (row) => row.name,
      },
      {
        title: `${capital(claimNoun())}s`,
        kind: "text",
        cell: (row) => some(row.volumes, 3, (name) => plannedVolume(row, name)),
      },
      { title: "State", kind: "text", cell: planState },
      {
        title: "Last backup",
        kind: "number",
        cell: (row) => (row.last_complete ? moment(row.last_complete.taken) : "None"),
        sort: (row) => row.last_complete?.taken ?? 0,
      },
      { title: "Actions", kind: "buttons", cell: backUpNow },
    ],
    search: rows.length > 10 && ((row) => [row.name, row.state, ...row.volumes.map(volumeTitle)]),
    blank: h("p.empty", blank),
  });

const targetTable = (rows) =>
  table({
    name: "backup targets",
    rows,
    key: (row) => row.name,
    columns: [
      {
        title: "Target",
        cell: ({ name, store }) => [
          h("a.name", { href: `#/backups?${new URLSearchParams({ name })}` }, name),
          h("small", store.bucket),
        ],
      },
      {
        title: "State",
        kind: "text",
        cell: (row) => [
          badge(row.state),
          [row.message, ...row.problems.map((one) => one.message), ...(row.warnings ?? [])].map(remark),
        ],
      },
      {
        title: "Lock",
        cell: (row) => (row.read_only ? "Read-only" : row.lock_seconds ? duration(row.lock_seconds) : "None"),
      },
      { title: "Size", kind: "number", cell: (row) => row.stored_bytes != null && bytes(row.stored_bytes) },
      { title: "Verified", kind: "number", cell: (row) => row.last_verified && moment(row.last_verified) },
    ],
  });

const restoreTable = (rows) =>
  table({
    name: "restores",
    rows: rows.toSorted((a, b) => b.started - a.started),
    key: (row) => row.name,
    columns: [
      { title: capital(claimNoun()), cell: (row) => [claimLink(row.name), h("small", `from ${row.backup}`)] },
      {
        title: "State",
        kind: "text",
        cell: (row) => [
          badge(row.state),
          remark(row.damaged > 0 ? plural(row.damaged, "incomplete file") : row.message),
        ],
      },
      {
        title: "Copied",
        cell: ({ progress: { done_bytes: done, total_bytes: total } }) =>
          total ? usage(done, total, "busy") : bytes(done),
      },
      numberColumn("Started", "started", moment),
      { title: "Actions", kind: "buttons", cell: (row) => row.state !== "done" && !row.owner && cancelRestore(row) },
    ],
  });

function backupTable(rows, isOfTarget) {
  const uploaded = ({ taken, uploaded }) => uploaded - taken > 3600 && `uploaded ${duration(uploaded - taken)} later`;
  const remarks = (row) =>
    [row.plan, row.manual ? "manual" : row.kept && "kept", row.unflushed && "only synced writes", uploaded(row)]
      .filter(Boolean)
      .join(", ");
  return table({
    name: isOfTarget ? "backups" : "its backups",
    rows,
    key: backupKey,
    columns: [
      { title: "Backup", cell: (row) => [h("span.name", row.id), h("small", remarks(row))] },
      isOfTarget && { title: "Of", kind: "text", cell: (row) => some(row.volumes, 3, savedTitle) },
      { title: "State", cell: (row) => badge(row.state) },
      numberColumn("Taken", "taken", moment),
      { title: "Data", kind: "number", cell: (row) => bytes(sum(row.volumes, (volume) => volume.used_bytes)) },
      { title: "Actions", kind: "buttons", cell: restore },
    ],
    search: isOfTarget && ((row) => [row.id, row.plan, row.state, ...row.volumes.map(savedTitle)]),
    blank: empty("backups", "No backups"),
  });
}
