// Parts of tables: sortable headers, a filter field, paging buttons, and rows that keep the keyboard focus.

import { focusOn, h, patch } from "./dom.js";

const FILTER_DELAY_MS = 250;

/**
 * A `thead` for `columns`, each `{ label, sort, kind, first }`. Columns with `sort` are buttons; `first` is the order
 * of the first click. Calls `changed(sort, order)`.
 */
export function tableHead(columns, current = {}, changed = null) {
  let { sort, order } = current;
  const mark = () =>
    cells.forEach((cell, index) => {
      if (sort && columns[index].sort === sort) cell.setAttribute("aria-sort", order === "asc" ? "ascending" : "descending");
      else cell.removeAttribute("aria-sort");
    });
  const choose = (column) => {
    order = column.sort !== sort ? (column.first ?? "asc") : order === "asc" ? "desc" : "asc";
    sort = column.sort;
    mark();
    changed(sort, order);
  };
  const content = (column) => {
    if (column.sort) return h("button", { class: "sort", onclick: () => choose(column) }, column.label);
    return column.kind === "actions" ? h("span", { class: "unseen" }, column.label) : column.label;
  };
  const cells = columns.map((column) => h("th", { scope: "col", class: column.kind }, content(column)));
  mark();
  return h("thead", {}, h("tr", {}, cells));
}

/** A table that scrolls sideways on a narrow screen, also by keyboard. */
export const scrollingTable = (label, kind, head, body) =>
  h("div", { class: "wide", role: "region", "aria-label": label, tabindex: 0 }, h("table", { class: kind }, head, body));

/** A labelled text field. */
export const field = (label, kind, attributes) =>
  h("label", { class: `field ${kind}` }, label, h("input", { autocomplete: "off", spellcheck: "false", ...attributes }));

/** A field that calls `changed(text)` when the user pauses typing. */
export function filterField(label, changed) {
  let timer;
  const oninput = ({ target }) => {
    clearTimeout(timer);
    timer = setTimeout(() => changed(target.value), FILTER_DELAY_MS);
  };
  return field(label, "filter", { type: "search", oninput });
}

/** Buttons with `data-step`. At either end they stay focusable, so that the keyboard keeps its place. */
export function pagingButtons(hasPrevious, hasNext) {
  const button = (label, step, enabled) => h("button", { "data-step": enabled && step, "aria-disabled": !enabled && "true" }, label);
  return hasPrevious || hasNext ? [button("Previous", -1, hasPrevious), button("Next", 1, hasNext)] : [];
}

/** A button in a row. Its accessible name includes the name of the row. */
export const rowAction = (label, name) => h("button", { class: "plain", "data-action": label, "aria-label": `${label} ${name}` }, label);

/**
 * Replaces the rows of `body` with `rows`, matched by `data-key`. This can happen while the user does something else,
 * so remaining rows stay the same elements. If the focused row disappears, the next one gets the focus.
 */
export function replaceRows(body, rows) {
  const focused = document.activeElement;
  const shown = [...body.children];
  const place = shown.findIndex((row) => row.contains(focused));
  const old = new Map(shown.map((row) => [row.dataset.key, row]));
  const keys = new Set(rows.map((row) => row.dataset.key));
  old.forEach((row, key) => keys.has(key) || row.remove());
  rows.forEach((fresh, index) => {
    const row = old.get(fresh.dataset.key) ?? fresh;
    if (row !== fresh) patch(row, fresh);
    if (body.children[index] !== row) body.insertBefore(row, body.children[index] ?? null);
  });
  if (place < 0 || focused.isConnected) return;
  const stays = (row) => row.isConnected;
  const next = shown.slice(place).find(stays) ?? shown.findLast(stays);
  focusOn(next?.querySelector(focused.dataset.action ? `[data-action="${focused.dataset.action}"]` : "a"));
}
