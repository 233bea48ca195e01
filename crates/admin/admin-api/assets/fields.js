// The fields of a dialog's form. All values are strings, also those of checkboxes.

import { h } from "./dom.js";
import { prose } from "./widgets.js";

/**
 * A field is `{ name, label }` with any of these:
 * - `value`, `placeholder`, `help`: its first value, an example, and a sentence below it.
 * - `choices`: the values of a list, or `[value, text]` pairs. `isSwitch` makes it a checkbox.
 * - `isOptional`: it may be empty. `check(text)` returns what is wrong with any other value.
 * - `isLocked`: it cannot be edited. `isHalf`: it shares its row. `group`: the title of a folded section.
 */
export function fieldList(fields, edits, problems, onedit) {
  const grid = (all) =>
    h(
      ".fields",
      all.map((field) => draw(field, edits[field.name] ?? field.value ?? "", problems[field.name], onedit)),
    );
  return [...Map.groupBy(fields, (field) => field.group)].map(([title, all]) =>
    title ? h("details", { key: title }, h("summary", title), grid(all)) : grid(all),
  );
}

/** What is wrong with each field, by name. */
export function checkFields(fields, values) {
  const problem = ({ name, isOptional, check }) =>
    values[name] ? check?.(values[name]) : !isOptional && "Enter a value.";
  return Object.fromEntries(fields.map((field) => [field.name, problem(field)]).filter(([, text]) => text));
}

function draw(field, value, problem, onedit) {
  const id = `field-${field.name}`;
  const note = problem || field.help;
  const props = {
    id,
    disabled: field.isLocked,
    "aria-invalid": Boolean(problem),
    "aria-describedby": note && `${id}-note`,
    oninput: ({ target }) => onedit(field.name, field.isSwitch ? String(target.checked) : target.value),
  };
  const label = h("label", { for: id }, field.label);
  return h(
    ".field",
    { key: id, class: field.isHalf && "half" },
    field.isSwitch
      ? h(".switch", h("input", { ...props, type: "checkbox", checked: value === "true" }), label)
      : [label, control(field, props, value)],
    note && h("small", { id: `${id}-note`, class: problem && "invalid" }, prose(note)),
  );
}

function control({ choices, placeholder }, props, value) {
  if (!choices) return h("input", { ...props, value, placeholder, autocomplete: "off", spellcheck: "false" });
  const option = ([choice, text = choice]) => h("option", { value: choice, selected: choice === value }, text);
  return h(
    "select",
    props,
    choices.map((choice) => option([choice].flat())),
  );
}
