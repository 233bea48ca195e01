// The forms of volumes.js on Kubernetes. A claim's size and class belong to its PersistentVolumeClaim, so these forms
// create or edit that, and Kubernetes then changes the volume.

import { action } from "../actions.js";
import { read } from "../api.js";
import { bytes, quote } from "../format.js";
import { parseSize, quantity } from "../parse.js";
import { findClaim, isBlock, titleOf } from "../store.js";
import { commandLine } from "../widgets.js";
import { changeVolume, checkName, checkSize, readIfServed, stamp } from "./inputs.js";

const MODES = {
  ReadWriteOnce: "Pods on one node; the fastest mode",
  ReadWriteOncePod: "One pod",
  ReadWriteMany: "Pods on many nodes",
  ReadOnlyMany: "Pods on many nodes, which only read",
};

/** The classes, and the spec of the claim that a new one resembles. */
async function load(like) {
  const route = like?.claim && `claim-specs/${encodeURIComponent(titleOf(like))}`;
  const [classes, spec] = await Promise.all([read("storage-classes"), route && readIfServed(route)]);
  if (!classes.length)
    throw new Error("Holdfast has no StorageClass; create one with the provisioner `csi.holdfast.io`");
  return { classes, spec };
}

/** The fields of a new claim. `spec` has the class and the access modes to begin with. */
function claimFields({ classes, spec }, edits, { namespace = "default", name, isSameNamespace }) {
  const named = (wanted) => classes.find((one) => one.name === wanted);
  const usual = named(spec?.storage_class) ?? classes.find((one) => one.is_default) ?? classes[0];
  const options = Object.entries((named(edits.class) ?? usual).options).map((pair) => pair.join(": "));
  const modes = spec?.access_modes.join(",") || "ReadWriteOnce";
  const checkClaim = (text) =>
    text.split(".").map(checkName).find(Boolean) ||
    (findClaim(`${(edits.namespace ?? namespace).trim()}/${text}`) && "A claim has this name already.");
  return [
    { name: "namespace", label: "Namespace", value: namespace, check: checkName, isLocked: isSameNamespace },
    { name: "name", label: "Name", value: name, check: checkClaim },
    {
      name: "class",
      label: "StorageClass",
      value: usual.name,
      choices: classes.map((one) => one.name),
      help: options.join(", ") || "The cluster's defaults",
    },
    {
      name: "modes",
      label: "Access mode",
      value: modes,
      choices: [...new Set([...Object.keys(MODES), modes])],
      help: MODES[edits.modes ?? modes],
    },
  ].map((field) => ({ ...field, isHalf: true }));
}

const newClaim = (values) => ({
  claim: `${values.namespace}/${values.name || "NAME"}`,
  storage_class: values.class,
  access_modes: values.modes.split(","),
});

/** Creates a claim whose volume Kubernetes provisions. */
function provision(values, size, source) {
  const block = source ? isBlock(source) : values.block === "true";
  const request = {
    action: "create",
    ...newClaim(values),
    bytes_exact: String(size),
    source: source && titleOf(source),
    block: block || undefined,
  };
  const spec = {
    storageClassName: values.class,
    accessModes: request.access_modes,
    volumeMode: block ? "Block" : undefined,
    resources: { requests: { storage: quantity(size) } },
    dataSource: source && { kind: "PersistentVolumeClaim", name: source.claim },
  };
  const claim = { apiVersion: "v1", kind: "PersistentVolumeClaim", metadata: { name: values.name || "NAME" }, spec };
  // The spaces let the line break.
  const manifest = JSON.stringify(claim, null, 1).replace(/\n */g, " ");
  return {
    lines: [[`echo ${quote(manifest)}`, `kubectl -n ${quote(values.namespace)} create --filename -`]],
    route: "claims",
    request,
    done: `Created ${request.claim}. It appears here when Kubernetes has bound it.`,
  };
}

/** Creates a claim for a volume, after the command `before`. `id` is missing if that command creates the volume. */
function bind(values, volume, { id, before }) {
  const request = { action: "bind", ...newClaim(values), volume_id: id };
  const print = commandLine("operator", "pv", volume, "--claim", request.claim, "--storage-class", values.class);
  return {
    lines: [...(before ? [commandLine(...before)] : []), [print, "kubectl apply --filename -"]],
    route: "claims",
    request,
    done: `Created ${request.claim}`,
    open: volume,
  };
}

/** The request that makes a volume, before it gets its claim. */
const makeFirst = (volume, request) => ({
  request,
  adds: ({ id }) => ({ volume_id: id }),
  remains: `The volume ${volume} exists now, but has no claim. Try again here, or later on its page.`,
});

const RETAINED = "Its PersistentVolume has the reclaim policy `Retain`.";

export const createClaim = () => ({
  label: "Create a claim",
  submit: "Create",
  load,
  fields: (data, edits) => [
    ...claimFields(data, edits, {}),
    {
      name: "size",
      label: "Size",
      value: "10GiB",
      help: "A limit; no space is reserved.",
      check: checkSize,
      isHalf: true,
    },
    { name: "block", label: "Block device", value: "false", isSwitch: true, isHalf: true },
  ],
  filled: (values) => provision(values, parseSize(values.size) ?? 0n),
});

export function expandClaim(claim, field) {
  const least = `A claim can only grow. It has ${bytes(claim.requested_bytes)}.`;
  return {
    about: "Kubernetes expands the claim while its pods run. A claim cannot shrink again.",
    fields: () => [
      { ...field, check: (size) => checkSize(size) || (parseSize(size) <= claim.requested_bytes && least) },
    ],
    filled(values) {
      const size = parseSize(values.size) ?? 0n;
      return {
        words: ["volume", "resize", titleOf(claim), "--size", values.size],
        route: "claims",
        request: { action: "expand", claim: titleOf(claim), bytes_exact: String(size) },
        done: `Asked Kubernetes to expand ${titleOf(claim)}`,
      };
    },
  };
}

/** Clones a claim as it is now. Kubernetes allows that only within a namespace. */
export const cloneClaim = (claim) => ({
  load: () => load(claim),
  fields: (data, edits) =>
    claimFields(data, edits, { namespace: claim.namespace, name: `${claim.claim}-copy`, isSameNamespace: true }),
  filled: (values, { spec }) =>
    provision(values, BigInt(Math.max(claim.requested_bytes, spec?.requested_bytes ?? 0)), claim),
});

/** Clones what a claim cannot name as its source: most snapshots have no VolumeSnapshot. */
export const cloneToClaim = (volume, claim, snapshot, source) => ({
  about: `The new claim shares its data with the source, so it is ready at once. ${RETAINED}`,
  load: async () => ({ ...(await load(claim)), name: `clone-${stamp()}` }),
  fields: (data, edits) =>
    claimFields(data, edits, { namespace: claim?.namespace ?? undefined, name: claim?.claim && `${claim.claim}-copy` }),
  filled: (values, { name }) => ({
    ...bind(values, name, { before: ["volume", "clone", source, name] }),
    first: makeFirst(name, changeVolume(name, { type: "clone", source: volume, snapshot, read_only: false })),
  }),
});

export function recoverClaim(deleted, former, volume, request) {
  const [namespace, name] = former.claim.split("/");
  return {
    about: `The volume returns with its files and snapshots, and gets a new claim. ${RETAINED}`,
    load,
    fields: ({ classes }, edits) => claimFields({ classes, spec: former }, edits, { namespace, name }),
    filled: (values) => ({
      ...bind(values, volume, { before: ["volume", "undelete", deleted.name] }),
      first: makeFirst(volume, request),
    }),
  };
}

/** For a volume that has no claim. */
export const addClaim = ({ volume, details }) =>
  action({
    label: "Create a claim",
    subject: `for ${volume}`,
    submit: "Create",
    about: `Pods can then use the volume. ${RETAINED}`,
    load,
    fields: (data, edits) => claimFields(data, edits, { name: volume }),
    filled: (values) => bind(values, volume, { id: details.id }),
  });
