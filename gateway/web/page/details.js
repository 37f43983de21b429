// A file: its digest, where its blocks are, and how to get it.

import { ask } from "./api.js";
import { h, say } from "./dom.js";
import { crumbs, refusalText, remove } from "./files.js";
import { fileUrl, lastName, viewUrl } from "./paths.js";
import { count, moment, size } from "./words.js";

const BLOCKS = 100;
const HEALTH = { healthy: "whole", under_replicated: "too few replicas", corrupt: "a bad replica", missing: "no live replica" };

export function showDetails(main, path) {
  const body = h("div");
  const problem = h("div");
  const above = path.slice(0, path.lastIndexOf("/") + 1);
  const drop = async () => {
    try {
      if (await remove(path)) location.hash = viewUrl(above);
    } catch (refusal) {
      problem.replaceChildren(refusalText(refusal));
    }
  };
  main.append(
    crumbs(path),
    h(
      "header",
      { class: "title" },
      h("h1", {}, lastName(path)),
      h("div", { class: "buttons" }, h("button", { onclick: drop }, "Delete"), h("a", { class: "button main", href: fileUrl(path), download: lastName(path) }, "Download")),
    ),
    problem,
    body,
  );
  load(path, body).catch((refusal) => body.replaceChildren(refusalText(refusal)));
}

async function load(path, body) {
  const file = await ask(fileUrl(path, { show: "status" }));
  if (file.kind === "directory") {
    location.replace(viewUrl(`${path}/`));
    return;
  }
  const health = await ask(fileUrl(path, { show: "blocks" }));
  const fact = (name, ...value) => h("div", { class: name === "b3sum" && "whole" }, h("dt", {}, name), h("dd", {}, ...value));
  const copy = async () => {
    await navigator.clipboard?.writeText(file.digest);
    say("The digest was copied");
  };
  // The clipboard is there on trusted addresses only; the digest can be selected everywhere.
  const button = navigator.clipboard && h("button", { class: "plain", onclick: copy }, "Copy");
  body.append(
    h(
      "dl",
      { class: "facts" },
      fact("b3sum", h("code", { class: "digest" }, file.digest), button),
      fact("Size", `${size(file.bytes)} in ${count(health.block_count, "block")} of up to ${size(file.block_bytes)}`),
      fact("Replicas", `${file.replication} of each block, ${HEALTH[health.health]}`),
      fact("Changed", moment(file.modified_ms), file.being_written && ", being written"),
    ),
    h("p", { class: "quiet" }, "Every byte is checked against this digest's tree before it is sent to you; compare with ", h("code", {}, "b3sum"), " if you like."),
    blockMap(health.blocks, file),
  );
}

/** Each block with the datanodes that hold it, some at a time. */
function blockMap(blocks, file) {
  const rows = h("tbody");
  const more = h("p", { class: "more" });
  const show = () => {
    const from = rows.children.length;
    rows.append(...blocks.slice(from, from + BLOCKS).map((block) => blockRow(block, file)));
    const left = blocks.length - rows.children.length;
    more.replaceChildren(...(left > 0 ? [h("button", { onclick: show }, `Show more of ${count(left, "other block")}`)] : []));
  };
  show();
  const header = h("tr", {}, ["Block", "State", "Replicas"].map((name) => h("th", { scope: "col" }, name)));
  const table = h("table", { class: "blocks" }, h("caption", { class: "unseen" }, "Blocks and their replicas"), h("thead", {}, header), rows);
  return h("section", { hidden: blocks.length === 0 }, h("h2", {}, "Where it is"), table, more);
}

function blockRow(block, file) {
  const bytes = Math.min(file.block_bytes, file.bytes - block.index * file.block_bytes);
  const replica = (kind) => (node) =>
    h("li", { class: kind ?? node.state }, h("span", {}, node.address), h("span", { class: "quiet" }, `${node.rack} · ${kind ?? node.state}`));
  return h(
    "tr",
    {},
    h("th", { scope: "row" }, `${block.index + 1}`, h("span", { class: "quiet" }, ` ${size(bytes)}`)),
    h("td", { class: block.health }, HEALTH[block.health]),
    h("td", {}, h("ul", { class: "replicas" }, block.replicas.map(replica(null)), block.bad_replicas.map(replica("bad")))),
  );
}
