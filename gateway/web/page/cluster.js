// The cluster as it is now: what needs attention, the datanodes on their racks, repair, the journal.

import { ask, watch } from "./api.js";
import { bar, h, patch } from "./dom.js";
import { repair } from "./repair.js";
import { count, size, span } from "./words.js";

const LOOK_EVERY_MS = 1000;
const MODES = { draining: "draining", maintenance: "in maintenance" };
const SEVERITIES = { danger: "Act", warning: "Look", notice: "Note" };

/** Bytes of blocks a second that a datanode receives and sends, over a few seconds. */
class Rates {
  #seen = new Map();

  of({ uuid, received_bytes: received, sent_bytes: sent }, now) {
    // A datanode that was started anew counts from 0.
    const counts = (past) => now - past.now < 6000 && past.received <= received && past.sent <= sent;
    const recent = [...(this.#seen.get(uuid) ?? []).filter(counts), { now, received, sent }];
    this.#seen.set(uuid, recent);
    const [first] = recent;
    const rate = (bytes) => (now - first.now < 900 ? 0 : (bytes * 1000) / (now - first.now));
    return { received: rate(received - first.received), sent: rate(sent - first.sent) };
  }
}

export function showCluster(main) {
  const rates = new Rates();
  const view = h("div", {}, h("p", { class: "quiet" }, "Asking the namenode …"));
  main.append(view);
  return watch(() => ask("/api/cluster"), LOOK_EVERY_MS, (state, refusal) => {
    const fresh = refusal ? noAnswer(refusal, view.dataset.seen) : h("div", { "data-seen": "yes" }, ...whole(state, rates));
    if (refusal && view.dataset.seen) patch(view.firstElementChild, fresh);
    else patch(view, fresh);
  });
}

/** In place of the headline, so that what was seen last stays below it. */
function noAnswer(refusal, seen) {
  const text = h("header", { class: "headline danger" }, h("h1", {}, "No answer"), h("p", {}, `${refusal.message}: ${refusal.nextStep}`));
  return seen ? text : h("div", {}, text);
}

function whole({ report, repair: healing, alarms }, rates) {
  return [headline(report, alarms), alarmList(alarms), racks(report, rates), repair(healing, report), facts(report)];
}

function headline(report, alarms) {
  const worst = alarms[0]?.severity;
  const words = { danger: "Something needs you", warning: "Have a look", notice: "Healing" }[worst] ?? "All is well";
  const live = report.datanodes.filter((node) => node.state === "live").length;
  const room = report.used + report.available;
  return h(
    "header",
    { class: `headline ${worst ?? ""}` },
    h("h1", {}, words),
    h(
      "p",
      {},
      `${count(report.files, "file")} in ${count(report.blocks, "block")} on ${count(live, "live datanode")}. `,
      `${size(report.used)} of ${size(room)} used.`,
    ),
  );
}

function alarmList(alarms) {
  const item = ({ severity, what, next_step: nextStep }) =>
    h(
      "li",
      { class: severity },
      h("span", { class: "tag" }, SEVERITIES[severity]),
      h("div", {}, h("strong", {}, what), h("p", {}, nextStep)),
    );
  return h("ul", { class: "alarms", "aria-label": "What needs attention", hidden: alarms.length === 0 }, alarms.map(item));
}

function racks(report, rates) {
  const byRack = Map.groupBy(report.datanodes, (node) => node.rack || "no rack");
  const names = [...byRack.keys()].sort((one, other) => one.localeCompare(other, "en", { numeric: true }));
  const now = performance.now();
  const rack = (name) =>
    h(
      "section",
      { class: "rack" },
      h("h3", {}, `Rack ${name}`),
      h("ul", { class: "nodes" }, byRack.get(name).map((node) => datanode(node, rates.of(node, now)))),
    );
  return h("section", {}, h("h2", {}, "Datanodes"), h("div", { class: "racks" }, names.map(rack)));
}

function datanode(node, rates) {
  const room = node.used + node.available;
  const leaving = node.safe_to_stop ? "may be stopped" : `${count(node.blocks_left, "block")} left`;
  return h(
    "li",
    { class: `node ${node.state}` },
    h("p", { class: "name" }, h("strong", {}, node.address), h("span", { class: `state ${node.state}` }, node.state)),
    bar(node.used / room, node.available * 10 < room ? "warning" : ""),
    h("p", { class: "figures" }, h("span", {}, `${size(node.used)} of ${size(room)}`), h("span", {}, `${Math.round((100 * node.used) / Math.max(1, room))} %`)),
    h("p", { class: "figures quiet" }, h("span", {}, count(node.replicas, "replica")), h("span", {}, activity(node, rates))),
    MODES[node.mode] && h("p", { class: "mode" }, `${MODES[node.mode]}: ${leaving}`),
    node.failed_volumes.map((why) => h("p", { class: "mode danger" }, `failed folder ${why}`)),
  );
}

/** What a datanode does: how fast bytes come and go, else how many read and write there. */
function activity(node, { received, sent }) {
  if (node.state !== "live") return `silent for ${span(node.silent_ms)}`;
  const rates = [[received, "in"], [sent, "out"]].filter(([rate]) => rate >= 1024);
  if (rates.length > 0) return rates.map(([rate, way]) => `${size(rate)}/s ${way}`).join(", ");
  return node.active_streams > 0 ? count(node.active_streams, "stream") : "idle";
}

function facts(report) {
  const ms = report.journal_sync_us / 1000;
  const fact = (name, ...value) => h("div", {}, h("dt", {}, name), h("dd", {}, ...value));
  return h(
    "section",
    {},
    h("h2", {}, "Namenode"),
    h(
      "dl",
      { class: "facts" },
      fact("Journal", ms > 0 ? `durable, synced in ${ms.toFixed(ms < 10 ? 1 : 0)} ms` : "durable, nothing written yet"),
      fact("Running", `for ${span(report.uptime_ms)}, version ${report.version}`),
      fact("Holds", `${count(report.files, "file")}, ${count(report.directories, "directory", "directories")}`),
    ),
  );
}
