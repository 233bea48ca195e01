// Forms for the options of a volume or a path. The server describes the options, so no code here names one.

import { action } from "../actions.js";
import { read } from "../api.js";
import { capital } from "../format.js";
import { titleOf } from "../store.js";
import { readIfServed } from "./inputs.js";

export const optionsRoute = ({ volume }) => `volume-options?volume=${encodeURIComponent(volume)}`;

/** The field of an option. An empty value stands for what `blank` says, if that is given. */
export function optionField(option, value, blank) {
  const isSwitch = option.kind === "boolean" && !blank;
  const choices = option.kind === "choice" ? option.choices : option.kind === "boolean" && ["true", "false"];
  return {
    name: `option-${option.name}`,
    label: capital(option.label),
    // The first sentence. The manual has the rest.
    help: option.help.split(/(?<=\.) /)[0],
    value: value ?? "",
    placeholder: blank,
    choices: choices && [...(blank ? [["", blank]] : []), ...choices],
    isSwitch,
    isOptional: !value,
    isHalf: true,
  };
}

/** The options whose fields differ from `before(option)`, as `[option, value]` pairs. */
export const edited = (options, values, before) =>
  options
    .map((option) => [option, values[`option-${option.name}`]])
    .filter(([option, value]) => value && value !== before(option));

export const asChanges = (pairs) => Object.fromEntries(pairs.map(([option, value]) => [option.name, value]));

/** For a new volume, a switch that is off by default takes no value. */
export const asFlags = (pairs, isNew) =>
  pairs.flatMap(([option, value]) =>
    isNew && option.kind === "boolean" && option.default === "false" ? [option.flag] : [option.flag, value],
  );

export const modifyVolume = (volume, changes, path) => ({ type: "modify-volume", volume, path, changes });

/** How many disks the data can lose, or `null` if the text is not a redundancy. */
function tolerance(text) {
  const [, scheme, first, parity] = text?.match(/^(replica|ec)\D*(\d+)(?:\D+(\d+))?$/i) ?? [];
  if (!scheme) return null;
  return scheme.toLowerCase() === "ec" ? Number(parity) : first - 1;
}

/** A lower redundancy needs a warning, and a single copy needs the volume's name. */
function danger(pairs, before, title) {
  const isLower = ([option, value]) => tolerance(value) < (tolerance(before(option)) ?? 1);
  const lowered = pairs.filter((pair) => pair[0].kind === "redundancy" && tolerance(pair[1]) !== null && isLower(pair));
  if (lowered.some(([, value]) => tolerance(value) === 0)) {
    return { warning: "With a single copy, the loss of one disk loses data.", confirm: title };
  }
  if (lowered.length) return { warning: "The data will survive fewer lost disks." };
  const thins = pairs.some(([option]) => option.kind === "schedule" && before(option) !== option.default);
  return thins && { warning: "Scheduled snapshots beyond the new counts are deleted." };
}

/** The value that a path's rule gives an option, or `null`. Its fields are in snake case, and some may be absent. */
function valueIn(rule, option) {
  const field = option.flag.slice(2).replaceAll("-", "_");
  return field in rule ? rule[field] : null;
}

/** The value of an option at a path: that of the nearest rule at or above it, or else the volume's. */
function valueAt(path, option, rules) {
  const normal = (text) => `/${text}/`.replace(/\/+/g, "/");
  const setting = rules.filter((rule) => valueIn(rule, option) !== null && normal(path).startsWith(normal(rule.path)));
  const [nearest] = setting.toSorted((a, b) => b.path.length - a.path.length);
  return nearest ? valueIn(nearest, option) : option.value;
}

const NO_EDIT = "Change a setting first.";

/** Changes the options of a volume: all that can change, or those of one `kind`. */
export function changeOptions(claim, label, kind) {
  const title = titleOf(claim);
  const current = (option) => option.value;
  return action({
    label,
    subject: `of ${title}`,
    claim,
    submit: "Save",
    about: "The volume can stay in use.",
    async load() {
      const route = claim.claim && `claim-specs/${encodeURIComponent(title)}`;
      const [all, spec] = await Promise.all([read(optionsRoute(claim)), route && readIfServed(route)]);
      return { spec, options: all.filter((option) => option.changeable && (!kind || option.kind === kind)) };
    },
    fields: ({ options, spec }) =>
      options.map((option) => {
        const field = { ...optionField(option, option.value), isHalf: options.length > 1 };
        // Otherwise the claim would name a class that its volume does not follow.
        if (!spec || !(option.name in spec.attributes)) return field;
        return {
          ...field,
          isLocked: true,
          help: `The claim's VolumeAttributesClass \`${spec.attributes_class}\` sets this.`,
        };
      }),
    filled(values, { options }) {
      const pairs = edited(options, values, current);
      // A redundancy of `none` follows the first one, which is that of all data.
      const general = options.find((option) => option.kind === "redundancy");
      const inEffect = (option) => (option.kind === "redundancy" && option.value === "none" ? general : option).value;
      const follows = (option, value) => option.kind === "redundancy" && /^\s*none\s*$/i.test(value);
      const newGeneral = pairs.find(([option]) => option === general)?.[1] ?? general?.value;
      const after = pairs.map(([option, value]) => [option, follows(option, value) ? newGeneral : value]);
      return {
        words: ["volume", "set", title, ...asFlags(pairs)],
        request: modifyVolume(claim.volume, asChanges(pairs)),
        obstacle: pairs.length === 0 && NO_EDIT,
        done: `Changed the settings of ${title}`,
        ...danger(after, inEffect, title),
      };
    },
  });
}

/** Gives a directory or a file options of its own. */
export function setPathPolicy(claim, rules) {
  const title = titleOf(claim);
  return action({
    label: "Set a policy",
    subject: `for a path in ${title}`,
    claim,
    submit: "Save",
    about: "It applies to everything below the path. Options that you leave out stay as they are.",
    load: async () => (await read(optionsRoute(claim))).filter((option) => option.per_path),
    fields: (options) => [
      { name: "path", label: "Directory or file", placeholder: "/archive", help: "From the root of the volume" },
      ...options.map((option) => optionField(option, "", "unchanged")),
    ],
    filled(values, options) {
      const pairs = edited(options, values, () => "");
      return {
        words: ["policy", "set", title, "--path", values.path || "PATH", ...asFlags(pairs)],
        request: modifyVolume(claim.volume, asChanges(pairs), values.path),
        // A request without changes would remove the policy.
        obstacle: pairs.length === 0 && NO_EDIT,
        ...danger(pairs, (option) => valueAt(values.path, option, rules), title),
      };
    },
  });
}

export function removePathPolicy(claim, rule, rules, options) {
  const { path } = rule;
  return action({
    label: "Remove",
    subject: `the policy of ${path}`,
    claim,
    about: "The path then follows its directory or the volume. A job converts its data if that is needed.",
    words: ["policy", "unset", titleOf(claim), "--path", path],
    request: modifyVolume(claim.volume, {}, path),
    filled() {
      const others = rules.filter((other) => other !== rule);
      const unset = options.filter((option) => option.per_path && valueIn(rule, option) !== null);
      const pairs = unset.map((option) => [option, valueAt(path, option, others)]);
      return danger(pairs, (option) => valueIn(rule, option), titleOf(claim));
    },
  });
}
