// The table of datanodes. Sorting and filtering cover all of them, and one page is drawn.

import { bar, h, patch } from "./dom.js";
import { filterField, pagingButtons, replaceRows, scrollingTable, tableHead } from "./table.js";
import { count, number, size, span } from "./words.js";

const PAGE = 50;
const MODES = { draining: "decommissioning", maintenance: "in maintenance" };
const COLUMNS = [
  { label: "Datanode", sort: "label" },
  { label: "Rack", sort: "rack" },
  { label: "State", sort: "state" },
  { label: "Used", sort: "used", first: "desc" },
  { label: "Disks" },
  { label: "Replicas", sort: "replicas", kind: "right", first: "desc" },
  { label: "Activity", sort: "activity", first: "desc" },
  { label: "Version", sort: "version" },
];
const collator = new Intl.Collator("en", { numeric: true });

/** Datanodes that need attention have the lowest rank. */
const rank = (node) => [node.state === "dead", node.state !== "live", node.failed_volumes.length > 0, node.mode in MODES, true].indexOf(true);
const NUMBERS = {
  state: rank,
  // As in `df`, the share leaves out the space that other data takes.
  used: (node) => node.used / Math.max(1, node.used + node.available),
  replicas: (node) => node.replicas,
  activity: (node) => node.rates.received + node.rates.sent,
};

/** The bytes per second that each datanode receives and sends, averaged over a few seconds. */
class Rates {
  #seen = new Map();

  of({ uuid, received_bytes: received, sent_bytes: sent }, now) {
    // A restarted datanode counts from 0.
    const counts = (past) => now - past.now < 6000 && past.received <= received && past.sent <= sent;
    const recent = [...(this.#seen.get(uuid) ?? []).filter(counts), { now, received, sent }];
    this.#seen.set(uuid, recent);
    const [first] = recent;
    const rate = (bytes) => (now - first.now < 900 ? 0 : (bytes * 1000) / (now - first.now));
    return { received: rate(received - first.received), sent: rate(sent - first.sent) };
  }
}

export class DatanodeTable {
  #rates = new Rates();
  #nodes = [];
  #view = { sort: "state", order: "asc", filter: "", page: 0 };
  #summary = h("p", { class: "quiet" });
  #body = h("tbody");
  #footer = h("p", { class: "more", onclick: ({ target }) => this.#draw({ page: this.#view.page + Number(target.dataset.step ?? 0) }) });

  element = h(
    "section",
    { hidden: true },
    h("h2", {}, "Datanodes"),
    h("div", { class: "fields" }, filterField("Filter by name, host, rack or state", (filter) => this.#draw({ filter, page: 0 })), this.#summary),
    scrollingTable("Datanodes", "nodes", tableHead(COLUMNS, this.#view, (sort, order) => this.#draw({ sort, order, page: 0 })), this.#body),
    this.#footer,
  );

  update(nodes, disks, names) {
    const namesOf = new Map(names.map((entry) => [entry.id, entry]));
    const disksOf = Map.groupBy(disks, (disk) => disk.node);
    const now = performance.now();
    this.#nodes = nodes.map((node) => {
      const { name, host } = namesOf.get(node.id) ?? {};
      return { ...node, name, host, label: name ?? node.address, disks: disksOf.get(node.id) ?? [], rates: this.#rates.of(node, now) };
    });
    const states = ["live", "suspect", "dead"].map((state) => [state, nodes.filter((node) => node.state === state).length]);
    const counts = states.filter(([state, total]) => total > 0 || state === "live").map(([state, total]) => `${number(total)} ${state}`);
    patch(this.#summary, h("p", { class: "quiet" }, `${counts.join(", ")} in ${count(new Set(nodes.map((node) => node.rack)).size, "rack")}`));
    this.element.hidden = false;
    this.#draw({});
  }

  #draw(change) {
    const view = Object.assign(this.#view, change);
    const words = view.filter.toLowerCase().split(/\s+/);
    const matches = this.#nodes.filter((node) => {
      const text = [node.name, node.host, node.address, node.rack, node.state, node.version, ...notes(node)].join(" ").toLowerCase();
      return words.every((word) => text.includes(word));
    });
    const key = NUMBERS[view.sort];
    const compare = key ? (one, other) => key(one) - key(other) : (one, other) => collator.compare(one[view.sort], other[view.sort]);
    matches.sort((one, other) => compare(one, other) * (view.order === "asc" ? 1 : -1) || collator.compare(one.label, other.label));
    view.page = Math.max(0, Math.min(view.page, Math.ceil(matches.length / PAGE) - 1));
    const first = view.page * PAGE;
    const shown = matches.slice(first, first + PAGE);
    replaceRows(this.#body, shown.map(row));
    const all = count(matches.length, view.filter ? "matching datanode" : "datanode");
    const text = shown.length < matches.length ? `${number(first + 1)}–${number(first + shown.length)} of ${all}` : all;
    const hidden = !view.filter && shown.length === matches.length;
    patch(this.#footer, h("p", { class: "more", hidden }, h("span", {}, text), pagingButtons(first > 0, first + PAGE < matches.length)));
  }
}

function notes(node) {
  const progress = node.safe_to_stop ? "safe to stop" : `${count(node.blocks_left, "block")} left`;
  const draining = node.disks.filter((disk) => disk.state === "draining").map((disk) => `draining ${disk.path}: ${size(disk.used)} left`);
  const disks = [...node.failed_volumes.map((why) => `failed directory ${why}`), ...draining];
  return node.mode in MODES ? [`${MODES[node.mode]}: ${progress}`, ...disks] : disks;
}

function diskItem({ path, state, used, capacity, available, problem }) {
  const text = state === "in_service" ? `${size(used)} of ${size(capacity)} used, ${size(available)} available` : state;
  return h("li", {}, h("code", {}, path), h("p", { class: "quiet" }, text, problem && `: ${problem}`));
}

const detail = (text) => (text ? [h("p", { class: "quiet" }, text)] : []);

function row(node) {
  const share = NUMBERS.used(node);
  return h(
    "tr",
    { class: `node ${node.state}`, "data-key": node.id },
    h("th", { scope: "row" }, node.label, detail(node.name && node.address)),
    h("td", {}, node.rack, detail(node.host)),
    h("td", {}, h("span", { class: "state" }, node.state), notes(node).map((text) => h("p", { class: "mode" }, text))),
    h(
      "td",
      { class: "used" },
      h("p", { class: "figures" }, h("span", {}, `${size(node.used)} of ${size(node.capacity)}`), h("span", {}, `${Math.round(100 * share)} %`)),
      bar(share, share > 0.9 ? "warning" : ""),
    ),
    h("td", { class: "disks" }, h("details", {}, h("summary", {}, count(node.disks.length, "disk")), h("ul", {}, node.disks.map(diskItem)))),
    h("td", { class: "right" }, number(node.replicas)),
    h("td", { class: "quiet activity" }, activity(node)),
    h("td", { class: "quiet" }, node.version),
  );
}

/** The throughput of a datanode, or its number of streams. */
function activity(node) {
  if (node.state !== "live") return `no heartbeat for ${span(node.silent_ms)}`;
  const rates = [[node.rates.received, "in"], [node.rates.sent, "out"]].filter(([rate]) => rate >= 1024);
  if (rates.length > 0) return rates.map(([rate, way]) => `${size(rate)}/s ${way}`).join(", ");
  return node.active_streams > 0 ? count(node.active_streams, "stream") : "idle";
}
