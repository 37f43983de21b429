// The view of the cluster: its status, alarms, activity, namenodes, datanodes and re-replication.

import { showActivity } from "./activity.js";
import { ask, watch } from "./api.js";
import { DatanodeTable } from "./datanodes.js";
import { h, patch } from "./dom.js";
import { namenodes } from "./namenodes.js";
import { repair } from "./repair.js";
import { count, size, span } from "./words.js";

const REFRESH_MS = 1000;
/** A response that a failover delayed must not pause the view for long. */
const REFRESH_MS_MAX = 5000;
const SEVERITIES = { danger: "Critical", warning: "Warning", notice: "Notice" };

export function showCluster(main) {
  const [status, problems, rest] = [h("header", { class: "headline" }, h("p", {}, "Loading …")), h("div"), h("div")];
  const datanodes = new DatanodeTable();
  const members = namenodes(null);
  const activity = h("section", { class: "activity-charts" });
  main.append(status, problems, activity, members, datanodes.element, rest);
  const show = (state, refusal) => {
    if (refusal?.group) {
      patch(status, h("header", { class: "headline danger" }, h("h1", {}, "No leader"), h("p", {}, "Clients can neither read nor write. Only the table of namenodes is up to date.")));
      patch(problems, h("div", {}, alarmList([{ severity: "danger", what: refusal.message, next_step: refusal.nextStep }])));
      return patch(members, namenodes(refusal.group));
    }
    // Only the headline changes, so that the last known state stays visible.
    if (refusal) return patch(status, h("header", { class: "headline danger" }, h("h1", {}, "Unreachable"), h("p", {}, `${refusal.message}: ${refusal.nextStep}`)));
    patch(status, headline(state.report, state.alarms));
    patch(problems, h("div", {}, alarmList(state.alarms)));
    patch(members, namenodes(state.report.group));
    datanodes.update(state.report.datanodes, state.report.disks, state.report.datanode_names);
    patch(rest, h("div", {}, repair(state.repair, state.report), facts(state.report)));
  };
  const ends = [watch(() => ask("api/cluster"), REFRESH_MS, show, REFRESH_MS_MAX), showActivity(activity)];
  return () => ends.forEach((end) => end());
}

function headline(report, alarms) {
  const worst = alarms[0]?.severity;
  const isDegraded = worst === "warning" || report.under_replicated + report.corrupt > 0;
  const [word, kind] = worst === "danger" ? ["Critical", "danger"] : isDegraded ? ["Degraded", "warning"] : ["Healthy", ""];
  const live = report.datanodes.filter((node) => node.state === "live").length;
  return h(
    "header",
    { class: `headline ${kind}` },
    h("h1", {}, word),
    h(
      "p",
      {},
      `${count(report.files, "file")} in ${count(report.blocks, "block")} on ${count(live, "live datanode")}. `,
      `${size(report.used)} of ${size(report.capacity)} used, ${size(report.available)} available.`,
    ),
  );
}

/** Shows the commands that stand between backticks as code. */
const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));

function alarmList(alarms) {
  const item = ({ severity, what, next_step: nextStep }) =>
    h(
      "li",
      { class: severity },
      h("span", { class: "tag" }, SEVERITIES[severity]),
      h("div", {}, h("strong", {}, what), h("p", {}, withCode(nextStep))),
    );
  return h("ul", { class: "alarms", "aria-label": "Alarms", hidden: alarms.length === 0 }, alarms.map(item));
}

function facts(report) {
  const { erasure } = report;
  const ms = report.journal_sync_us / 1000;
  const fact = (name, ...value) => h("div", {}, h("dt", {}, name), h("dd", {}, ...value));
  return h(
    "section",
    {},
    h("h2", {}, report.group.group_id ? "Leader" : "Namenode"),
    h(
      "dl",
      { class: "facts" },
      fact("Journal", ms > 0 ? `durable, synced in ${ms.toFixed(ms < 10 ? 1 : 0)} ms` : "durable, nothing written yet"),
      fact("Uptime", span(report.uptime_ms)),
      fact("Version", report.version),
      fact("Namespace", `${count(report.files, "file")}, ${count(report.directories, "directory", "directories")}`),
      erasure && fact("Erasure coding", `${size(erasure.coded_bytes)} in ${count(erasure.stripes, "stripe")}, ${erasure.degraded_stripes} degraded, ${erasure.misplaced_stripes} misplaced, saving ${size(erasure.saved_bytes)}`),
    ),
  );
}
