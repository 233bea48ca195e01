// Forms that create, resize, clone and recover volumes. On Kubernetes, those of claims.js take their place.

import { action } from "../actions.js";
import { bytes } from "../format.js";
import { parseSize, sizeText } from "../parse.js";
import { isBlock, isKubernetes, titleOf, volumeTitle } from "../store.js";
import { cloneClaim, cloneToClaim, createClaim, expandClaim, recoverClaim } from "./claims.js";
import { changeVolume, checkSize, readIfServed, volumeName } from "./inputs.js";
import { asChanges, asFlags, edited, modifyVolume, optionField } from "./options.js";

export const create = () => action({ isMain: true, ...(isKubernetes() ? createClaim() : createVolume()) });

const createVolume = () => ({
  label: "Create a volume",
  submit: "Create",
  load: async () => (await readIfServed("volume-options")) ?? [],
  fields: (options) => [
    { ...volumeName(), isHalf: true },
    {
      name: "size",
      label: "Size",
      placeholder: "all of the disks",
      help: "A limit; no space is reserved.",
      check: checkSize,
      isOptional: true,
      isHalf: true,
    },
    ...options.map((option) => ({
      ...optionField(option, option.default, option.default === null ? "the cluster's default" : undefined),
      isOptional: true,
      group: "Options",
    })),
  ],
  filled(values, options) {
    const { name, size } = values;
    const pairs = edited(options, values, (option) => option.default);
    const change = { type: "create", options: asChanges(pairs), bytes_exact: parseSize(size)?.toString() };
    return {
      words: ["volume", "create", name || "NAME", ...(size ? ["--size", size] : []), ...asFlags(pairs, true)],
      request: changeVolume(name, change),
      obstacle: values["option-block"] === "true" && !size && "A block volume needs a size.",
      done: `Created ${name}`,
      open: name,
    };
  },
});

export function resize(claim) {
  const spec = { label: "Resize", subject: titleOf(claim), claim };
  const field = { name: "size", label: "New size", value: sizeText(claim.requested_bytes) };
  if (claim.claim) return action({ ...spec, ...expandClaim(claim, field) });
  const onlyGrows = isKubernetes() || isBlock(claim);
  const check = (size) =>
    size !== "max" &&
    (checkSize(size) || (parseSize(size) < claim.used_bytes && `Its files use ${bytes(claim.used_bytes)}.`));
  const help = isBlock(claim)
    ? "Afterward, grow `disk.img` with `truncate`, and its device with `losetup --set-capacity`."
    : !isKubernetes() && "`max` is the capacity of the disks.";
  return action({
    ...spec,
    about: onlyGrows ? "It can only grow." : "It can grow while it is mounted. To shrink it, unmount it first.",
    fields: () => [{ ...field, check, help }],
    filled: ({ size }) => ({
      words: ["volume", "resize", claim.volume, "--size", size],
      request: modifyVolume(claim.volume, { size }),
    }),
  });
}

/** Clones a volume as it is now, or one of its snapshots. `claim` is missing if the volume was deleted. */
export function clone(volume, claim, snapshot) {
  const source = [volumeTitle(volume), snapshot].filter(Boolean).join("@");
  const noun = isBlock(claim) ? "The clone is a block volume too. It" : "The clone";
  const spec = {
    label: "Clone",
    subject: source,
    claim,
    about: `${noun} shares its data with the source, so it is ready at once and takes no space at first.`,
  };
  if (claim?.claim && !snapshot) return action({ ...spec, ...cloneClaim(claim) });
  if (isKubernetes()) return action({ ...spec, ...cloneToClaim(volume, claim, snapshot, source) });
  return action({
    ...spec,
    fields: () => [
      volumeName(`${volume.split("~")[0].slice(0, 58)}-copy`),
      { name: "readOnly", label: "Read-only, for good", value: "false", isSwitch: true },
    ],
    filled: ({ name, readOnly }) => ({
      words: ["volume", "clone", source, name, ...(readOnly === "true" ? ["--read-only"] : [])],
      request: changeVolume(name, { type: "clone", source: volume, snapshot, read_only: readOnly === "true" }),
      done: `Created ${name}`,
      open: name,
    }),
  });
}

/** Takes a volume out of the trash. `former` is the claim that it had, if any. */
export function recover(volume, former) {
  const formerName = volume.name.split("~")[0];
  const request = (name) => changeVolume(name, { type: "undelete", id_exact: volume.id_exact });
  const spec = { label: "Recover", subject: former?.claim ?? volume.name };
  if (former) return action({ ...spec, ...recoverClaim(volume, former, formerName, request(formerName)) });
  return action({
    ...spec,
    about: "The volume returns with its files and snapshots.",
    fields: () => [volumeName(formerName)],
    filled: ({ name }) => ({
      words: ["volume", "undelete", volume.name, ...(name === formerName ? [] : ["--as", name])],
      request: request(name),
      done: `Recovered ${name}`,
      open: name,
    }),
  });
}
