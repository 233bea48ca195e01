// A table with search, sorting and pages. On a narrow screen, its rows become cards.

import { h, redraw } from "./dom.js";
import { NONE, count } from "./format.js";
import { icon } from "./icons.js";
import { empty, pending } from "./widgets.js";

const PAGE_ROWS = 50;

/** The search, order and page of each table, which last while the user visits other pages. */
const states = new Map();

const collator = new Intl.Collator("en", { numeric: true });
const compare = (a, b) => (typeof a === "string" ? collator.compare(a, b) : a - b);

/**
 * - `name`: the rows in the plural, which also identifies the table.
 * - `rows`: in their default order, or `undefined` while they load. `key(row)` identifies one.
 * - `columns`: `{ title, cell(row), sort(row), kind, about }`. The last three are optional; `kind` is a class.
 * - `search(row)`: the texts to search, if the table has a search field.
 * - `blank`: what to show if there are no rows.
 */
export function table({ name, rows, key, columns, search, blank }) {
  if (!rows) return pending();
  if (!rows.length) return blank;
  if (!states.has(name)) states.set(name, { query: "", page: 0 });
  const state = states.get(name);
  const change = (changes) => {
    Object.assign(state, { page: 0 }, changes);
    redraw();
  };
  columns = columns.filter(Boolean);
  const found = select(rows, columns, search, state);
  const page = Math.max(0, Math.min(state.page, Math.ceil(found.length / PAGE_ROWS) - 1));
  const cell = (row, column) =>
    h("td", { class: column.kind, "data-label": column.title }, column.cell(row) ?? h("span.muted", NONE));
  const line = (row) =>
    h(
      "tr",
      { key: key(row) },
      columns.map((column) => cell(row, column)),
    );
  return [
    (search || found.length > PAGE_ROWS) &&
      h(".toolbar", search && searchField(name, state, change), pager(found.length, page, change)),
    found.length === 0
      ? empty("search", `No ${name} match “${state.query}”`)
      : h(
          "table",
          { "aria-label": name },
          h(
            "thead",
            h(
              "tr",
              columns.map((column) => header(column, rows[0], state, change)),
            ),
          ),
          h("tbody", found.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS).map(line)),
        ),
  ];
}

/** A sortable column with a numeric field. */
export const numberColumn = (title, field, format) => ({
  title,
  kind: "number",
  cell: (row) => format(row[field]),
  sort: (row) => row[field],
});

/** The rows that contain every word of the search, in the chosen order. */
function select(rows, columns, search, { query, sortedBy, direction }) {
  const words = query.toLowerCase().split(/\s+/).filter(Boolean);
  const found = rows.filter((row) => words.every((word) => search(row).join(" ").toLowerCase().includes(word)));
  const value = columns.find((column) => column.title === sortedBy)?.sort;
  return value ? found.sort((a, b) => direction * compare(value(a), value(b))) : found;
}

function header({ title, sort, kind, about }, sample, state, change) {
  const props = { scope: "col", class: kind, title: about };
  if (!sort) return h("th", props, h("span", title));
  const isSorted = state.sortedBy === title;
  // Names start with A, and numbers with the largest.
  const direction = isSorted ? -state.direction : typeof sort(sample) === "string" ? 1 : -1;
  if (isSorted) props["aria-sort"] = state.direction > 0 ? "ascending" : "descending";
  return h("th", props, h("button", { onclick: () => change({ sortedBy: title, direction }) }, title));
}

function searchField(name, { query }, change) {
  const label = `Search ${name}`;
  const oninput = ({ target }) => change({ query: target.value });
  return h(
    ".search",
    icon("search"),
    h("input", { type: "search", placeholder: label, "aria-label": label, value: query, oninput }),
    !query && h("kbd", "/"),
  );
}

function pager(total, page, change) {
  // A button with `disabled` would lose the focus.
  const turn = (label, to) => {
    const exists = to >= 0 && to * PAGE_ROWS < total;
    return h("button", { "aria-disabled": !exists, onclick: () => exists && change({ page: to }) }, label);
  };
  const range = `${count(page * PAGE_ROWS + 1)}–${count(Math.min(total, (page + 1) * PAGE_ROWS))}`;
  const isPaged = total > PAGE_ROWS;
  return h(
    ".actions",
    h("span.muted", { role: "status" }, isPaged ? `${range} of ${count(total)}` : `${total} shown`),
    isPaged && [turn("Previous", page - 1), turn("Next", page + 1)],
  );
}
