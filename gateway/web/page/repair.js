// Re-replication: blocks at risk, active transfers, the time remaining, and why other blocks are waiting.

import { bar, h } from "./dom.js";
import { count, number, size, span } from "./words.js";

const REASONS = { repair: "under-replicated", drain: "decommissioning", maintenance: "maintenance", spread: "rack placement", balance: "balancing" };
const ROWS_MAX = 10;

/** The section; without anything to do it is one line. */
export function repair(healing, report) {
  const busy = healing.running + healing.waiting > 0 || healing.at_risk.length > 0;
  return h("section", {}, h("h2", {}, "Re-replication"), busy ? healingNow(healing, report) : h("p", { class: "quiet" }, "All blocks are fully replicated."));
}

function healingNow(healing, report) {
  const risk = healing.at_risk.reduce((sum, { blocks }) => sum + blocks, 0);
  const healthy = report.blocks - risk;
  const togo = healing.paused ? "paused" : healing.estimate_ms ? `about ${span(healing.estimate_ms)} remaining` : "time remaining is not known yet";
  const figure = (value, name) => h("div", {}, h("dd", {}, value), h("dt", {}, name));
  return h(
    "div",
    { class: "repair" },
    h("p", { class: "figures" }, h("strong", {}, `${number(healthy)} of ${count(report.blocks, "block")} fully replicated`), h("span", {}, togo)),
    bar(healthy / Math.max(1, report.blocks)),
    h(
      "dl",
      { class: "counts" },
      healing.at_risk.map(({ live, blocks }) => figure(number(blocks), `with ${count(live, "live replica")}`)),
      figure(number(healing.running), "active transfers"),
      figure(number(healing.waiting), "waiting"),
      figure(size(healing.todo_bytes), "left to copy"),
      figure(`${size(healing.minute_bytes / 60)}/s`, "over the last minute"),
    ),
    copies(healing),
    waiting(healing),
  );
}

function copies({ copies: running }) {
  const row = (copy) =>
    h(
      "tr",
      {},
      h("td", {}, copy.source.address, h("span", { class: "quiet" }, ` ${copy.source.rack}`)),
      h("td", {}, copy.target.address, h("span", { class: "quiet" }, ` ${copy.target.rack}`)),
      h("td", { class: "right" }, size(copy.bytes)),
      h("td", {}, REASONS[copy.reason]),
    );
  const head = h("tr", {}, ["Source", "Target", "Size", "Reason"].map((name) => h("th", { scope: "col", class: name === "Size" && "right" }, name)));
  const table = h("table", {}, h("caption", {}, "Active transfers"), h("thead", {}, head), h("tbody", {}, running.slice(0, ROWS_MAX).map(row)));
  // On a phone it is scrolled sideways, by keyboard too.
  return h("div", { class: "wide", role: "region", "aria-label": "Active transfers", tabindex: 0, hidden: running.length === 0 }, table);
}

function waiting({ blocks, waiting: all }) {
  // Blocks of one file mostly wait for the same.
  const alike = Map.groupBy(blocks, ({ path, live, why }) => JSON.stringify([path, live, why]));
  const item = ([block, ...others]) =>
    h(
      "li",
      {},
      h("p", {}, h("strong", {}, block.path || `block ${block.block}`), ` · ${count(1 + others.length, "block")} with ${block.live} of ${block.wanted} replicas live: ${block.why}`),
      h("ul", { class: "quiet" }, block.nodes.slice(0, ROWS_MAX).map(({ node, reason }) => h("li", {}, `${node}: ${reason}`))),
    );
  return h(
    "details",
    { hidden: blocks.length === 0 },
    h("summary", {}, `Why ${count(Math.max(all, blocks.length), "block is waiting", "blocks are waiting")}`),
    h("ul", { class: "waiting" }, [...alike.values()].slice(0, 2 * ROWS_MAX).map(item)),
  );
}
