// Forms that take, restore and delete snapshots.

import { action } from "../actions.js";
import { bytes, dateTime, duration, newer } from "../format.js";
import { isKubernetes, titleOf, volumeTitle } from "../store.js";
import { checkName, stamp } from "./inputs.js";

export const takeSnapshot = (claim) =>
  action({
    label: "Take a snapshot",
    subject: `of ${titleOf(claim)}`,
    claim,
    about: [
      "The snapshot shares its data with the volume, which can stay in use.",
      isKubernetes() ? " It gets no VolumeSnapshot." : "",
    ].join(""),
    load: stamp,
    fields: (time) => [{ name: "name", label: "Name", value: `manual-${time}`, check: checkName }],
    filled: ({ name }) => ({
      words: ["snapshot", "create", name, titleOf(claim)],
      request: { type: "snapshot", action: "create", name, volumes: [claim.volume] },
    }),
  });

export function rollBack({ volume, name, number_exact, created }, claim) {
  const nodes = claim.mounts.map((mount) => mount.node).join(", ");
  const remedy = claim.claim ? "Stop its pods first." : "Unmount it first.";
  return action({
    label: "Roll back",
    subject: `to ${titleOf(claim)}@${name}`,
    words: ["snapshot", "rollback", `${titleOf(claim)}@${name}`],
    obstacle: nodes && `The volume is mounted on ${nodes}. ${remedy}`,
    load: () => `before-rollback-${stamp()}-${String(Date.now()).slice(-3)}`,
    filled: (_, saved_as) => ({
      warning: `All files return to their state of ${dateTime(created)}. To undo that, roll back to the new snapshot \`${saved_as}\`.`,
      request: {
        type: "snapshot",
        action: "rollback",
        volume,
        snapshot: name,
        number_exact,
        created,
        saved_as,
        bypass_kubernetes: false,
      },
      done: `Rolling back ${titleOf(claim)}`,
    }),
  });
}

/** What deleting a snapshot would free, or `unknown` if the leader has not measured that yet. */
export function freedBy(snapshot, unknown) {
  if (newer(snapshot, "exclusive_pending", false)) return unknown;
  const age = newer(snapshot, "exclusive_age_seconds");
  return bytes(snapshot.exclusive_bytes) + (age < 10 ? "" : ` (as of ${duration(age)} ago)`);
}

export const deleteSnapshot = (snapshot, { volume, name, number_exact, created } = snapshot) =>
  action({
    label: "Delete",
    subject: `snapshot ${volumeTitle(volume)}@${name}`,
    about: `Deleting it frees ${freedBy(snapshot, "the data that only it holds")} and cannot be undone. Its clones are not affected.`,
    confirm: name,
    words: ["snapshot", "delete", `${volumeTitle(volume)}@${name}`],
    request: { type: "snapshot", action: "delete", volume, name, number_exact, created, bypass_kubernetes: false },
  });
