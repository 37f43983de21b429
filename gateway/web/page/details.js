// The view of a file: its attributes, a preview, and the locations of its blocks.

import { Messages, actionsFor, refusalText, remove, rename, restore } from "./actions.js";
import { ask, server } from "./api.js";
import { h, say } from "./dom.js";
import { crumbs, owner } from "./files.js";
import { fileUrl, inTrash, join, lastName, parent, viewUrl } from "./paths.js";
import { preview } from "./preview.js";
import { count, moment, permissions, size } from "./words.js";

const BLOCKS = 100;
const HEALTH = { healthy: "healthy", under_replicated: "under-replicated", corrupt: "corrupt replica", missing: "missing" };

export function showDetails(main, path) {
  const body = h("div");
  const messages = new Messages();
  // The user may have left the view in the meantime.
  const open = (to) => to && body.isConnected && (location.hash = viewUrl(to));
  const actions = {
    Rename: async () => open(await rename(path)),
    Delete: async () => open((await remove(path)) && join(parent(path), "")),
    Restore: async () => {
      const to = await restore(path, messages);
      if (inTrash(path)) open(to);
    },
  };
  const download = h("a", { class: "button main", href: fileUrl(path), download: lastName(path) }, "Download");
  const buttons = [
    server.writable && actionsFor(path).map((label) => h("button", { onclick: () => messages.attempt(actions[label]) }, label)),
    download,
  ];
  main.append(crumbs(path), h("header", { class: "title" }, h("h1", {}, lastName(path)), h("div", { class: "buttons" }, buttons)), messages.element, body);
  load(path, body, download).catch((refusal) => body.replaceChildren(refusalText(refusal)));
}

async function load(path, body, download) {
  const file = await ask(fileUrl(path, { show: "status" }));
  if (file.kind === "directory") {
    location.replace(viewUrl(`${path}/`));
    return;
  }
  const fact = (name, ...value) => h("div", { class: name.startsWith("Digest") && "whole" }, h("dt", {}, name), h("dd", {}, ...value));
  if (file.is_link) {
    download.remove();
    const target = fact("Symbolic link to", h("code", {}, file.link_target));
    body.append(h("dl", { class: "facts" }, target, fact("Owner", owner(file)), fact("Modified", moment(file.modified_ms))));
    return;
  }
  const health = await ask(fileUrl(path, { show: "blocks" }));
  const copy = async () => {
    await navigator.clipboard?.writeText(file.digest);
    say("Copied the digest");
  };
  // The clipboard is there on trusted addresses only; the digest can be selected everywhere.
  const button = navigator.clipboard && h("button", { class: "plain", onclick: copy }, "Copy");
  body.append(
    h(
      "dl",
      { class: "facts" },
      fact("Digest (b3sum)", h("code", { class: "digest" }, file.digest), button),
      fact("Size", `${size(file.bytes)} in ${count(health.block_count, "block")} of up to ${size(file.block_bytes)}`),
      fact("Replication", `${file.replication}, ${stateOf(health.health, health.erasure?.degraded_stripes > 0)}`),
      health.erasure && fact("Erasure coding", erasureText(health.erasure)),
      fact("Owner", owner(file)),
      fact("Permissions", h("code", {}, permissions(file)), ` (${file.permissions})`, file.has_acl && h("p", { class: "note" }, "It has an ACL, whose mask is shown as the group's rights. See ", h("code", {}, "doldam getfacl"), ".")),
      fact("Modified", moment(file.modified_ms), file.being_written && ", being written"),
    ),
    preview(path, file),
    blockMap(health.blocks, file, health.erasure?.stripes ?? []),
  );
}

const stateOf = (health, isStriped) => (isStriped && health === "under_replicated" ? "degraded" : HEALTH[health]);

function erasureText(erasure) {
  const parts = [
    erasure.coded_bytes > 0 && `${size(erasure.coded_bytes)} in ${count(erasure.stripe_count, "stripe")}, saving ${size(erasure.saved_bytes)}`,
    erasure.misplaced_stripes > 0 && `${count(erasure.misplaced_stripes, "stripe")} misplaced`,
    erasure.pending_bytes > 0 && `${size(erasure.pending_bytes)} left to convert`,
    erasure.why_replicated && `not being converted: ${erasure.why_replicated}`,
  ];
  return parts.filter(Boolean).join("; ") || "none";
}

/** Each block with the datanodes that hold it, some at a time. */
function blockMap(blocks, file, stripes) {
  const stripeOf = new Map(stripes.flatMap((stripe) => [...stripe.members.map((member) => member.id), ...stripe.split_blocks].map((id) => [id, stripe])));
  const rows = h("tbody");
  const more = h("p", { class: "more" });
  const show = () => {
    const from = rows.children.length;
    rows.append(...blocks.slice(from, from + BLOCKS).map((block) => blockRow(block, file, stripeOf.get(block.id))));
    const left = blocks.length - rows.children.length;
    more.replaceChildren(...(left > 0 ? [h("button", { onclick: show }, `Show more (${count(left, "block")} left)`)] : []));
  };
  show();
  const header = h("tr", {}, ["Block", "State", "Replicas"].map((name) => h("th", { scope: "col" }, name)));
  const table = h("table", { class: "blocks" }, h("caption", { class: "unseen" }, "Blocks and their replicas"), h("thead", {}, header), rows);
  return h("section", { hidden: blocks.length === 0 }, h("h2", {}, "Block locations"), table, more);
}

function blockRow(block, file, stripe) {
  const bytes = Math.min(file.block_bytes, file.bytes - block.index * file.block_bytes);
  // A split block has no replicas of its own.
  const isSplit = stripe?.state === "sealed" && stripe.split_blocks.length > 0;
  const pieces = isSplit ? stripe.members.filter((member) => member.index !== null).flatMap((member) => member.replicas) : [];
  const bad = block.health === "missing" ? "lost or corrupt" : "corrupt";
  const replica = (kind) => (node) =>
    h("li", { class: kind ?? node.state }, h("span", {}, node.address), h("span", { class: "quiet" }, `${node.rack} · ${kind ? bad : node.state}`));
  return h(
    "tr",
    {},
    h("th", { scope: "row" }, `${block.index}`, h("span", { class: "quiet" }, ` · id ${block.id} · ${size(bytes)}`, stripe && ` · stripe ${stripe.id} (${stripe.scheme})`)),
    h("td", { class: block.health }, stateOf(block.health, stripe?.state === "sealed")),
    h("td", {}, h("ul", { class: "replicas" }, block.replicas.map(replica(null)), pieces.map(replica(null)), block.bad_replicas.map(replica("bad")))),
  );
}
