// The view of a directory.

import { Messages, actionsFor, remove, rename, restore } from "./actions.js";
import { ask, server } from "./api.js";
import { question } from "./ask.js";
import { badge, h, say } from "./dom.js";
import { Listing } from "./listing.js";
import { fileUrl, inSnapshot, inTrash, join, lastName, snapshotsUrl, viewUrl } from "./paths.js";
import { field, filterField, rowAction, scrollingTable, tableHead } from "./table.js";
import { upload } from "./uploads.js";
import { moment, permissions, size } from "./words.js";

const COLUMNS = [
  { label: "Name", sort: "name" },
  { label: "Size", sort: "size", kind: "right", first: "desc" },
  { label: "Replication", sort: "replication", kind: "right aside" },
  { label: "Owner", sort: "owner", kind: "aside" },
  { label: "Permissions", sort: "permissions", kind: "aside" },
  { label: "Modified", sort: "modified", kind: "aside", first: "desc" },
];

/** Links to the directories above `path`. */
export function crumbs(path) {
  const names = path.split("/").filter(Boolean);
  const links = names.slice(0, -1).map((name, index) => [name, `/${names.slice(0, index + 1).join("/")}/`]);
  if (names.length > 0) links.unshift(["All files", "/"]);
  const items = links.map(([name, to]) => h("li", {}, h("a", { href: viewUrl(to) }, name)));
  return h("nav", { "aria-label": "Parent directories", class: "crumbs" }, h("ol", {}, items));
}

export function showDirectory(main, path) {
  const directory = path.replace(/\/+$/, "") || "/";
  const isOrdinary = !inSnapshot(directory) && !inTrash(directory);
  const isWritable = isOrdinary && server.writable;
  const messages = new Messages();
  const start = field("Start at name", "start", { onchange: ({ target }) => list.startAt(target.value) });
  start.hidden = true;
  const on = (action) => (entry) => action(join(directory, entry.path), messages);
  const list = new Listing({
    fetch: (options) => ask(fileUrl(directory, { ...options, erasure: true })),
    row: (entry) => row(directory, entry),
    actions: { Rename: on(rename), Delete: on(remove), Restore: on(restore) },
    empty: isWritable ? "This directory is empty. Drop files here to upload them." : "This directory is empty.",
    messages,
    shown: (isPartial) => (start.hidden = list.query !== null || !isPartial),
  });
  const query = { sort: "name", order: "asc", filter: "" };
  const select = (change) => {
    const { sort, order, filter } = Object.assign(query, change);
    start.hidden = true;
    start.querySelector("input").value = "";
    list.select(sort === "name" && order === "asc" && filter === "" ? null : { ...query });
  };
  const chooser = h("input", { type: "file", multiple: true, hidden: true, onchange: () => take(chooser.files) });
  const take = (files) => {
    upload([...files], directory, list.refresh);
    chooser.value = "";
  };
  const create = async () => {
    const name = await question({ title: "New directory", yes: "Create", input: "" });
    if (name === null) return;
    await ask(fileUrl(join(directory, name)), "MKCOL");
    say(`Created ${name}`);
    await list.refresh();
  };
  const buttons = [
    isOrdinary && h("a", { class: "button", href: snapshotsUrl(directory) }, "Snapshots"),
    isWritable && [
      h("button", { onclick: () => messages.attempt(create) }, "New directory"),
      h("button", { class: "main", onclick: () => chooser.click() }, "Upload"),
      chooser,
    ],
  ];
  const columns = server.writable ? [...COLUMNS, { label: "Actions", kind: "actions" }] : COLUMNS;
  main.append(
    crumbs(path),
    h("header", { class: "title" }, h("h1", {}, lastName(directory) || "All files", inSnapshot(directory) && h("span", { class: "badge" }, "Snapshot")), h("div", { class: "buttons" }, buttons)),
    messages.element,
    h("div", { class: "fields" }, filterField("Filter by name", (filter) => select({ filter })), start),
    scrollingTable(`Contents of ${directory}`, "files", tableHead(columns, query, (sort, order) => select({ sort, order })), list.body),
    list.footer,
  );
  list.refresh();
  return isWritable ? acceptDrops(main, take) : null;
}

/** A link to a file or directory. */
export const entryLink = (path, kind, text) => h("a", { href: viewUrl(kind === "file" ? path : `${path}/`), class: kind }, text);

/** The length of a file, or of all files below a directory. */
export const entrySize = (entry) => (entry.kind === "file" ? size(entry.bytes) : entry.total_bytes === undefined ? "" : size(entry.total_bytes));

const marks = (entry) => [
  entry.is_link && badge("link"),
  entry.has_acl && badge("ACL"),
  entry.coded_bytes > 0 && badge(entry.coded_bytes < entry.bytes ? "partly erasure-coded" : "erasure-coded", "accent"),
];

function row(directory, entry) {
  const path = join(directory, entry.path);
  return h(
    "tr",
    {},
    h("td", {}, entryLink(path, entry.kind, entry.path), marks(entry), entry.being_written && h("span", { class: "tag" }, "being written")),
    h("td", { class: "right" }, entrySize(entry)),
    h("td", { class: "right aside" }, entry.kind === "file" && (entry.is_link || entry.coded_bytes >= entry.bytes ? "–" : `${entry.replication}`)),
    h("td", { class: "aside" }, owner(entry)),
    h("td", { class: "aside" }, h("code", { title: entry.permissions }, permissions(entry))),
    h("td", { class: "aside" }, moment(entry.modified_ms)),
    server.writable && h("td", { class: "actions" }, actionsFor(path).map((label) => rowAction(label, entry.path))),
  );
}

/** `owner:group`, as `chown` takes it. */
export const owner = (entry) => (entry.owner || "-") + (entry.group && `:${entry.group}`);

/** Uploads files that are dropped anywhere on the page. Returns a function that stops this. */
function acceptDrops(main, take) {
  const over = (event) => {
    if (!event.dataTransfer.types.includes("Files")) return;
    event.preventDefault();
    main.classList.add("drop");
  };
  const out = (event) => event.relatedTarget === null && main.classList.remove("drop");
  const drop = (event) => {
    event.preventDefault();
    main.classList.remove("drop");
    take(event.dataTransfer.files);
  };
  const listeners = { dragover: over, dragleave: out, drop };
  for (const [name, listener] of Object.entries(listeners)) document.addEventListener(name, listener);
  return () => {
    main.classList.remove("drop");
    for (const [name, listener] of Object.entries(listeners)) document.removeEventListener(name, listener);
  };
}
