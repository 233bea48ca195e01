// Forms for the quotas of directories, users and groups.

import { action } from "../actions.js";
import { digits } from "../format.js";
import { UNLIMITED, parseCount, parseSeconds, parseSize, secondsText, sizeText } from "../parse.js";
import { titleOf } from "../store.js";

// Other programs take a quota of 0 for no limit, so it needs the same spelling as in the command.
const SIZE = {
  parse: (text) => (/^0 ?b$/i.test(text) ? 0n : parseSize(text) || null),
  hint: "Enter a size with its unit, such as 10GiB, or nothing for no limit.",
};
const COUNT = {
  parse: (text) => parseCount(text) || null,
  hint: "Enter a whole number above 0, or nothing for no limit.",
};

/** `name` is the field of the request. */
const LIMITS = [
  { name: "bytes", flag: "--bytes", label: "Size limit", ...SIZE },
  { name: "inodes", flag: "--inodes", label: "Limit on files and directories", ...COUNT },
  { name: "soft_bytes", flag: "--soft-bytes", label: "Soft size limit", isSoft: true, ...SIZE },
  { name: "soft_inodes", flag: "--soft-inodes", label: "Soft limit on files", isSoft: true, ...COUNT },
];

const text = (row, field, show = String) => (row[field] === null ? "" : show(digits(row, field)));

/** The form's values for the quota of a directory. */
export const directoryValues = (quota) => ({
  kind: "directory",
  path: quota.dir,
  bytes: text(quota, "limit_bytes", sizeText),
  inodes: text(quota, "limit_inodes"),
});

/** The form's values for the quota of a user or group. */
export const ownerValues = (quota) => ({
  kind: quota.kind,
  id: String(quota.id),
  bytes: text(quota.bytes, "limit", sizeText),
  inodes: text(quota.inodes, "limit"),
  soft_bytes: text(quota.bytes, "soft_limit", sizeText),
  soft_inodes: text(quota.inodes, "soft_limit"),
  grace: secondsText(quota.grace_seconds),
});

export const quotaName = ({ kind, path, id }) =>
  kind !== "directory" ? `${kind} ${id}` : path === "/" ? "the volume" : path;

/** The words and the request fields that select a quota. */
function target(claim, { kind, path, id }) {
  const within = ["--in", titleOf(claim)];
  if (kind === "directory") return { words: [path || "DIR", ...within], fields: { volume: claim.volume, path } };
  return {
    words: ["/", ...within, `--${kind}`, id || "ID"],
    fields: { volume: claim.volume, owner: { kind, id: Number(id) } },
  };
}

const targetFields = (kind) => [
  {
    name: "kind",
    label: "Applies to",
    value: "directory",
    choices: ["directory", "user", "group"].map((choice) => [choice, `A ${choice}`]),
    isHalf: true,
  },
  kind === "directory"
    ? { name: "path", label: "Directory", placeholder: "/projects", help: "`/` is the whole volume.", isHalf: true }
    : {
        name: "id",
        label: "Numeric ID",
        check: (id) => !(/^\d+$/.test(id) && id < 2 ** 32) && "Enter a number, as `id` prints it.",
        isHalf: true,
      },
];

function limitFields(kind, before) {
  const field = ({ name, label, parse, hint }) => ({
    name,
    label,
    value: before[name],
    placeholder: "none",
    check: (value) => parse(value) === null && hint,
  });
  const grace = {
    name: "grace",
    label: "Grace period",
    value: before.grace,
    placeholder: "7d",
    help: "How long usage may grow above a soft limit",
    check: (value) => parseSeconds(value) === null && "Enter a duration, such as 30min, 12h, 7d or 1mo.",
  };
  const limits = LIMITS.filter(({ isSoft }) => !isSoft || kind !== "directory").map(field);
  return [...limits, ...(kind === "directory" ? [] : [grace])].map((one) => ({
    ...one,
    isOptional: true,
    isHalf: true,
  }));
}

/** Adds a quota, or edits the one with the values `before`. */
export const setQuota = (claim, before = {}) =>
  action({
    label: before.kind ? "Edit" : "Set a quota",
    subject: before.kind ? `the quota of ${quotaName(before)}` : `in ${titleOf(claim)}`,
    claim,
    submit: "Save",
    about: "Existing files count toward the quota. They are kept even if they exceed it.",
    fields(_, edits) {
      const kind = before.kind ?? edits.kind ?? "directory";
      return [...(before.kind ? [] : targetFields(kind)), ...limitFields(kind, before)];
    },
    filled(values) {
      const { words, fields } = target(claim, { ...before, ...values });
      const changes = LIMITS.filter(({ name }) => name in values && values[name] !== (before[name] ?? "")).map(
        ({ name, flag, parse }) => [name, flag, values[name] || "none", values[name] ? parse(values[name]) : UNLIMITED],
      );
      if (values.grace && values.grace !== before.grace) {
        changes.push(["grace_seconds", "--grace", values.grace, parseSeconds(values.grace)]);
      }
      return {
        words: ["quota", "set", ...words, ...changes.flatMap(([, flag, typed]) => [flag, typed])],
        route: "quotas",
        request: {
          ...fields,
          ...Object.fromEntries(changes.map(([name, , , value]) => [`${name}_exact`, String(value)])),
        },
        obstacle: changes.length === 0 && (before.kind ? "Change a limit first." : "Enter at least one limit."),
      };
    },
  });

export function removeQuota(claim, values) {
  const { words, fields } = target(claim, values);
  return action({
    label: "Remove",
    subject: `the quota of ${quotaName(values)}`,
    claim,
    about: "No files are deleted.",
    words: ["quota", "remove", ...words],
    route: "quotas",
    request: { ...fields, remove: true },
  });
}
