// A directory: its entries a page at a time, and what can be done in it.

import { ask } from "./api.js";
import { question } from "./ask.js";
import { focusOn, h, patch, say } from "./dom.js";
import { before, fileUrl, join, lastName, viewUrl } from "./paths.js";
import { upload } from "./uploads.js";
import { count, moment, size } from "./words.js";

const PAGE = 200;
/** Rows at most, which is also the most that one request brings. */
const ROWS_MAX = 1000;

/** The way down to a path, each directory a link. */
export function crumbs(path) {
  const names = path.split("/").filter(Boolean);
  const links = names.slice(0, -1).map((name, index) => [name, `/${names.slice(0, index + 1).join("/")}/`]);
  if (names.length > 0) links.unshift(["All files", "/"]);
  const items = links.map(([name, to]) => h("li", {}, h("a", { href: viewUrl(to) }, name)));
  return h("nav", { "aria-label": "Directories above", class: "crumbs" }, h("ol", {}, items));
}

export function refusalText(refusal) {
  return h("p", { class: "refusal", role: "alert" }, h("strong", {}, refusal.message), ` ${refusal.nextStep ?? ""}`);
}

export function showDirectory(main, path) {
  const directory = path.replace(/\/+$/, "") || "/";
  const problem = h("div");
  const rows = h("tbody");
  const more = h("p", { class: "more" });
  const jump = (event) => attempt(() => list.startAt(event.target.value));
  const start = h("label", { class: "start", hidden: true }, "Start at name", h("input", { autocomplete: "off", spellcheck: "false", onchange: jump }));
  const list = new Listing(directory, rows, more, start);
  const refresh = () => list.load().catch((refusal) => problem.replaceChildren(refusalText(refusal)));
  const attempt = async (step) => {
    problem.replaceChildren();
    await step().catch((refusal) => problem.replaceChildren(refusalText(refusal)));
  };
  const chooser = h("input", { type: "file", multiple: true, hidden: true, onchange: () => take(chooser.files) });
  const take = (files) => {
    upload([...files], directory, refresh);
    chooser.value = "";
  };
  const make = () =>
    attempt(async () => {
      const name = await question({ title: "New directory", yes: "Make it", input: "" });
      if (name === null) return;
      await ask(fileUrl(join(directory, name)), "MKCOL");
      say(`${name} was made`);
      await refresh();
    });
  const header = h("tr", {}, h("th", { scope: "col" }, "Name"), h("th", { scope: "col", class: "right" }, "Size"), h("th", { scope: "col", class: "aside" }, "Changed"), h("th", { scope: "col" }, h("span", { class: "unseen" }, "Delete")));
  rows.addEventListener("click", (event) => {
    const name = event.target.closest("button")?.dataset.name;
    if (name !== undefined) attempt(() => remove(join(directory, name)).then((gone) => gone && refresh()));
  });
  main.append(
    crumbs(path),
    h(
      "header",
      { class: "title" },
      h("h1", {}, lastName(directory) || "All files"),
      h("div", { class: "buttons" }, h("button", { onclick: make }, "New directory"), h("button", { class: "main", onclick: () => chooser.click() }, "Upload"), chooser),
    ),
    problem,
    start,
    h("table", { class: "files" }, h("caption", { class: "unseen" }, `What is in ${directory}`), h("thead", {}, header), rows),
    more,
  );
  refresh();
  return acceptDrops(main, take);
}

/** The rows of a directory that come behind the name `after`, as far as they were asked for. */
class Listing {
  constructor(directory, rows, more, start) {
    Object.assign(this, { directory, rows, more, start, after: "", next: "", names: [], turn: 0 });
    const showMore = () => this.loadMore().catch((refusal) => more.append(refusalText(refusal)));
    more.addEventListener("click", (event) => event.target.localName === "button" && showMore());
  }

  /** From the same name as before, as much as was shown. */
  async load() {
    const turn = ++this.turn;
    const { entries, next } = await ask(fileUrl(this.directory, { limit: Math.max(PAGE, this.names.length), after: this.after }));
    if (turn !== this.turn) return;
    this.replace(entries);
    this.names = entries.map((entry) => entry.path);
    this.tell(next);
  }

  /**
   * Shows `entries` in place of the rows; both are sorted. As it happens while the user does something else, rows that
   * stay are the same elements as before, and if the one with the focus goes, the next one gets it.
   */
  replace(entries) {
    const focused = document.activeElement;
    const shown = [...this.rows.children];
    const place = shown.findIndex((element) => element.contains(focused));
    const old = new Map(shown.map((element) => [element.querySelector("button").dataset.name, element]));
    const names = new Set(entries.map((entry) => entry.path));
    old.forEach((element, name) => names.has(name) || element.remove());
    entries.forEach((entry, index) => {
      const fresh = row(this.directory, entry);
      if (old.has(entry.path)) patch(old.get(entry.path), fresh);
      else this.rows.insertBefore(fresh, this.rows.children[index] ?? null);
    });
    if (place < 0 || focused.isConnected) return;
    const stays = (element) => element.isConnected;
    const next = shown.slice(place).find(stays) ?? shown.findLast(stays);
    focusOn(next?.querySelector(focused.localName));
  }

  /** From `name` on, whether it is there or not. */
  startAt(name) {
    [this.after, this.names] = [before(name), []];
    this.more.replaceChildren();
    return this.load();
  }

  async loadMore() {
    const turn = ++this.turn;
    const page = await ask(fileUrl(this.directory, { limit: PAGE, after: this.next }));
    if (turn !== this.turn) return;
    this.add(page);
    this.rows.children[this.names.length - page.entries.length]?.querySelector("a").focus();
  }

  add({ entries, next }) {
    this.rows.append(...entries.map((entry) => row(this.directory, entry)));
    this.names.push(...entries.map((entry) => entry.path));
    // A browser does not hold a million rows: the first ones make room.
    const surplus = this.names.splice(0, Math.max(0, this.names.length - ROWS_MAX));
    surplus.forEach(() => this.rows.firstElementChild.remove());
    this.after = surplus.at(-1) ?? this.after;
    this.tell(next);
  }

  /** Says what is shown, and offers more if there is. */
  tell(next) {
    this.next = next;
    this.rows.parentElement.hidden = this.names.length === 0;
    this.start.hidden = !next && this.after === "";
    patch(this.more, h("p", { class: "more" }, h("span", {}, this.text()), next ? h("button", {}, "Show more") : null));
  }

  text() {
    const [first] = this.names;
    const all = count(this.names.length, "entry", "entries");
    if (this.after !== "") return first === undefined ? "No name comes there or later." : `${all} from ${first} on, by name.`;
    if (first === undefined) return "Nothing is here yet. Drop files to store them.";
    return this.next ? `The first ${all}, by name.` : all;
  }
}

function row(directory, entry) {
  const isFile = entry.kind === "file";
  const path = join(directory, entry.path);
  const link = h("a", { href: viewUrl(isFile ? path : `${path}/`), class: entry.kind }, entry.path);
  return h(
    "tr",
    {},
    h("td", {}, link, entry.being_written && h("span", { class: "tag" }, "being written")),
    h("td", { class: "right" }, isFile ? size(entry.bytes) : ""),
    h("td", { class: "aside" }, moment(entry.modified_ms)),
    h("td", { class: "right" }, h("button", { class: "plain", "data-name": entry.path, "aria-label": `Delete ${entry.path}` }, "Delete")),
  );
}

/** Deletes after a question, a directory with all that is in it. Returns whether it is gone from here. */
export async function remove(path) {
  const name = lastName(path);
  const text = path.startsWith("/.trash")
    ? "It is deleted for good, with all that is in it. There is no way back."
    : "It goes to the trash, with all that is in it, and can be had back for a while.";
  if (!(await question({ title: `Delete ${name}?`, text, yes: "Delete", danger: true }))) return false;
  await ask(fileUrl(path, { recursive: true }), "DELETE");
  say(`${name} was deleted`);
  return true;
}

/** Files that are dropped anywhere on the page; returns what ends it. */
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
