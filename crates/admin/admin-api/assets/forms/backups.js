// Forms that plan, take and restore volume backups.

import { action } from "../actions.js";
import { dateTime } from "../format.js";
import { isKubernetes } from "../store.js";
import { checkName, volumeName } from "./inputs.js";

const request = (action, fields) => ({ type: "volume-backup", action, ...fields });

/** `namespace/claim` of a volume in a backup, or its name if it had no claim. */
export const savedTitle = ({ name, claim }) => (claim ? `${claim.namespace}/${claim.name}` : name);

export const backUpNow = ({ name }) =>
  action({
    label: "Back up now",
    subject: `with plan ${name}`,
    about: "The volumes can stay in use. The backup stays until you delete it.",
    words: ["backup", "now", name],
    request: request("plan", { name, change: { type: "now" } }),
    done: `Requested a backup of ${name}`,
  });

/** The plan of a deleted volume may still have its name. */
function freeName(wanted, plans) {
  let name = wanted;
  for (let number = 2; plans.some((plan) => plan.name === name); number++) name = `${wanted.slice(0, 58)}-${number}`;
  return name;
}

export const createPlan = (claim, targets, plans) =>
  action({
    label: "Create a plan",
    subject: `for ${claim.volume}`,
    submit: "Create",
    claim,
    fields: () => [
      { name: "name", label: "Name", value: freeName(claim.volume, plans), check: checkName, isHalf: true },
      { name: "target", label: "Target", value: targets[0], choices: targets, isHalf: true },
      {
        name: "schedule",
        label: "Schedule",
        value: "1d:14,1w:8",
        help: "Intervals with the number of backups to keep, or `none` for manual backups only.",
      },
    ],
    filled: ({ name, target, schedule }) => ({
      words: ["backup", "plan", "create", name, "--volume", claim.volume, "--target", target, "--schedule", schedule],
      request: request("put-plan", { spec: { name, target, schedule, volumes: [claim.volume] }, replace: false }),
    }),
  });

/** On Kubernetes, a restore creates claims with the user's own permissions, so the dialog only shows the command. */
export function restore({ id, target, taken, state, volumes }) {
  const titles = volumes.map(savedTitle);
  const partial = ["partial", "damaged"].includes(state);
  const saved = (title) => volumes[titles.indexOf(title)];
  const newName = (volume) => `${(volume?.claim?.name ?? volume?.name ?? "").slice(0, 54)}-restored`;
  return action({
    label: "Restore",
    subject: `backup ${id}`,
    about: `The files of ${dateTime(taken)} are copied into a new volume. No existing volume is changed.`,
    warning: partial ? `This backup is ${state}, so some files will be incomplete.` : undefined,
    fields: (_, edits) => [
      { name: "volume", label: "Volume", value: titles[0], choices: titles },
      volumeName(newName(saved(edits.volume ?? titles[0]))),
    ],
    filled: ({ volume, name }) => ({
      words: ["backup", "restore", id, "--volume", volume, "--as", name, ...(partial ? ["--partial"] : [])],
      request: !isKubernetes() && request("restore", { name, target, backup: id, volume: saved(volume).name, partial }),
      done: `Restoring ${name}; the page Backups shows the progress`,
    }),
  });
}

export const cancelRestore = ({ name }) =>
  action({
    label: "Cancel",
    subject: `the restore of ${name}`,
    submit: "Cancel the restore",
    warning: "The incomplete volume is deleted. The backup is not affected.",
    words: ["backup", "cancel-restore", name],
    request: request("cancel-restore", { name }),
  });
