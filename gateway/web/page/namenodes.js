// The table of namenodes. It is hidden for a lone namenode.

import { h } from "./dom.js";
import { scrollingTable, tableHead } from "./table.js";
import { count, number, span } from "./words.js";

const COLUMNS = [{ label: "Address" }, { label: "Role" }, { label: "State" }, { label: "Applied index", kind: "right" }, { label: "Lag", kind: "right" }, { label: "Version" }];

export function namenodes(group) {
  if (!group?.group_id) return h("section", { hidden: true });
  const voters = group.members.filter((member) => member.role !== "learner");
  const reachable = voters.filter((member) => member.reachable).length;
  return h(
    "section",
    {},
    h("h2", {}, "Namenodes"),
    h("p", { class: "quiet" }, `${reachable} of ${count(voters.length, "voter")} reachable, term ${number(group.term)}. ${tolerance(group)}`),
    scrollingTable("Namenodes", "nodes", tableHead(COLUMNS), h("tbody", {}, group.members.map(row))),
  );
}

function tolerance(group) {
  const spare = group.failures_tolerated;
  return `The group tolerates ${spare ? count(spare, "more failure") : "no further failure"}.`;
}

function row(member) {
  const state = member.health.replace("_", " ");
  const kind = { healthy: "live", unreachable: "dead" }[member.health] ?? "suspect";
  const detail = member.health === "unreachable" ? ` for ${span(member.silent_ms)}` : member.problem && `: ${member.problem}`;
  return h(
    "tr",
    { class: `member ${kind}` },
    h("th", { scope: "row" }, member.address),
    h("td", {}, member.role === "leader" ? h("strong", {}, member.role) : member.role),
    h("td", {}, h("span", { class: "state" }, state), detail !== "" && h("span", { class: "quiet" }, detail)),
    h("td", { class: "right" }, number(member.applied_index)),
    h("td", { class: "right" }, number(member.lag)),
    h("td", { class: "quiet" }, member.version),
  );
}
