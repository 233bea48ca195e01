// Work in the background: the rebuild, the scrub, and the jobs that move data.

import { action } from "../actions.js";
import { h } from "../dom.js";
import { capital, count, dateTime, duration, plural } from "../format.js";
import { watch } from "../store.js";
import { table } from "../table.js";
import {
  badge,
  card,
  claimLink,
  command,
  commandLine,
  empty,
  facts,
  heading,
  moment,
  notice,
  pending,
  prose,
  some,
  toneOf,
  usage,
} from "../widgets.js";
import { shortId } from "./nodes.js";

const DISK_JOBS = ["drain", "remove", "fail"];

const isActive = (job) => job.state === "running" || job.state === "paused";

export function jobsPage({ report, claims }) {
  const scrub = watch("admin", { type: "scrub", action: "show" });
  return [
    heading("Jobs", "Work that moves and verifies data in the background"),
    report?.data.slots_filling > 0 && rebuild(report.data, claims),
    card("Scrub", scrub && scrubActions(scrub), scrub ? scrubState(scrub) : pending()),
    card("Active and recent jobs", null, jobTable(watch("jobs"))),
  ];
}

function rebuild(data, claims) {
  const affected = claims.filter((claim) => claim.health !== "healthy").map((claim) => claim.volume);
  return card(
    "Rebuild of missing copies",
    badge("running"),
    h(
      ".stack",
      usage(data.fill_done_bytes, data.fill_total_bytes, "busy"),
      affected.length > 0 && h("p.muted", "Not healthy: ", some(affected, 5, claimLink)),
    ),
  );
}

const scrubState = (scrub) =>
  h(
    ".grid.halves",
    h(
      ".stack",
      h(
        "p",
        badge(scrub.state),
        " ",
        prose(scrub.message ?? "The scrub reads every stored byte and repairs bad copies."),
      ),
      scrub.state !== "idle" && usage(scrub.progress.bytes, scrub.stored_bytes, toneOf(scrub.state)),
      scrub.progress.skipped_disks > 0 &&
        notice("warn", `${plural(scrub.progress.skipped_disks, "disk")} could not be read to the end.`),
      scrub.progress.bad > 0 &&
        notice("warn", "Check whether any file lacks a good copy:", command(commandLine("fsck"))),
      auditTrail(scrub.history),
    ),
    facts({
      "Last pass": scrub.progress.last_pass ? moment(scrub.progress.last_pass) : "none",
      "Next pass": scrub.next_pass && moment(scrub.next_pass),
      "Bad copies found": count(scrub.progress.bad),
      Schedule: `every ${plural(scrub.period_days, "day")}, ${scrub.window === "always" ? "at any time" : `${scrub.window} UTC`}`,
      Intensity: scrub.intensity,
    }),
  );

function scrubActions({ state }) {
  const button = (verb, about) =>
    action({
      label: capital(verb),
      subject: "the scrub",
      about,
      words: ["scrub", verb],
      request: { type: "scrub", action: verb },
    });
  if (state === "paused") return button("resume", "Continues where the scrub was paused.");
  return [
    state !== "running" && button("start", "Starts a pass now, even outside the window."),
    button("pause", "Stops verifying data until the scrub is resumed."),
  ];
}

const jobTable = (jobs) =>
  table({
    name: "jobs",
    rows: jobs?.toSorted((a, b) => isActive(b) - isActive(a)),
    key: (job) => job.id_exact,
    columns: [
      { title: "Job", cell: describe, sort: (job) => job.id },
      { title: "State", cell: (job) => badge(job.state), sort: (job) => job.state },
      { title: "Started", cell: ({ history: [first] }) => first && [moment(first.at), h("small", `by ${first.by}`)] },
      { title: "Progress", kind: "text", cell: progress },
      { title: "Actions", kind: "buttons", cell: (job) => isActive(job) && jobActions(job) },
    ],
    blank: empty("jobs", "No jobs", h("p", "Drains, rebalancing and changes of policy appear here.")),
  });

function describe(job) {
  const target = DISK_JOBS.includes(job.kind)
    ? ` disk ${shortId(job.target)}`
    : job.target && [" of ", claimLink(job.target)];
  return [
    h("span.name", h("span.muted", `#${job.id_exact} `), capital(job.kind), target),
    job.message && h("small", prose(job.message)),
    auditTrail(job.history),
  ];
}

function progress(job) {
  if (!job.total_bytes) return null;
  return [
    usage(job.done_bytes, job.total_bytes, toneOf(job.state)),
    job.remaining_seconds > 0 && h("small", `about ${duration(job.remaining_seconds)} left`),
  ];
}

const auditTrail = (events) =>
  events.length > 0 &&
  h(
    "details",
    h("summary", "History"),
    events.map((event) => h("small", `${dateTime(event.at)} · ${event.by} · ${event.action}`)),
  );

function jobActions({ id_exact, kind, target, state }) {
  const button = (verb, about, options) =>
    action({
      label: capital(verb),
      subject: `job ${id_exact}`,
      about,
      words: ["job", verb, id_exact],
      request: { type: `${verb}-job`, id_exact, ...options },
    });
  return [
    state === "paused"
      ? button("resume", "Continues where the job was paused.")
      : button("pause", "Stops moving data until the job is resumed."),
    kind !== "redundancy" &&
      button("cancel", "Ends the job. Data that has moved stays where it is.", { expected: { kind, target } }),
  ];
}
