// Changes to files and directories. Each asks first, and resolves to a true value if it changed something.

import { ask, statusOf } from "./api.js";
import { question } from "./ask.js";
import { h, say } from "./dom.js";
import { fileUrl, inSnapshot, inTrash, join, lastName, originalPath, parent, viewUrl } from "./paths.js";
import { count } from "./words.js";

export const refusalText = (refusal) =>
  h("p", { class: "refusal", role: "alert" }, h("strong", {}, refusal.message), " ", h("span", {}, refusal.nextStep ?? ""));

/** The place in a view where results and errors appear. */
export class Messages {
  element = h("div");

  /** Runs `step`, and shows its error if it fails. */
  async attempt(step) {
    this.element.replaceChildren();
    return step().catch((refusal) => this.fail(refusal));
  }

  fail(refusal) {
    this.element.replaceChildren(refusalText(refusal));
    this.element.scrollIntoView({ block: "nearest" });
  }

  tell(...text) {
    this.element.replaceChildren(h("p", { class: "result" }, text));
    say(this.element.textContent);
  }
}

/** The labels of the actions that apply to `path` on a server that accepts changes. */
export function actionsFor(path) {
  if (inSnapshot(path)) return ["Restore"];
  if (inTrash(path)) return originalPath(path) ? ["Restore", "Delete"] : ["Delete"];
  return ["Rename", "Delete"];
}

/** Deletes recursively. */
export async function remove(path) {
  const name = lastName(path);
  const text = inTrash(path)
    ? "It will be permanently deleted, with all its contents. This cannot be undone."
    : "It will be moved to the trash, with all its contents. You can restore it until it expires.";
  if (!(await question({ title: `Delete ${name}?`, text, yes: "Delete", danger: true }))) return false;
  await ask(fileUrl(path, { recursive: true }), "DELETE");
  say(`Deleted ${name}`);
  return true;
}

/** The API's advice for a conflict names query parameters, which a dialog does not have. */
function withDialogAdvice(refusal) {
  if (refusal.nextStep?.includes("add ?")) refusal.nextStep = "choose an unused name in an existing directory";
  throw refusal;
}

/** Renames or moves, and never replaces. Resolves to the new path. */
export async function rename(path) {
  const name = lastName(path);
  const text = "Enter a new name, or an absolute path to move it.";
  const typed = await question({ title: `Rename ${name}`, text, yes: "Rename", input: name });
  if (typed === null || typed === name) return null;
  const to = typed.startsWith("/") ? typed : join(parent(path), typed);
  const moved = await ask(fileUrl(path, { to }), "MOVE").catch(withDialogAdvice);
  say(`Renamed ${name} to ${moved.path}`);
  return moved.path;
}

/** Moves `path` out of the trash or copies it out of a snapshot, and never replaces. Resolves to the new path. */
export async function restore(path, messages) {
  const original = originalPath(path);
  const isTaken = (await statusOf(original)) !== null;
  const text = [
    isTaken && `${original} exists, and will not be replaced.`,
    inSnapshot(path) && "A copy is made; the snapshot does not change.",
    "Missing parent directories are recreated with their former permissions.",
  ];
  const input = !isTaken ? original : original === "/" ? "/restored" : `${original}.restored`;
  const to = await question({ title: `Restore ${lastName(path)}`, text: text.filter(Boolean).join(" "), label: "Restore to", yes: "Restore", input });
  if (to === null) return null;
  messages.tell(`Restoring to ${to}. Keep this page open.`);
  const done = inSnapshot(path)
    ? await ask(fileUrl(path, { to, parents: true, recursive: true }), "COPY", { timeout: false })
    : await ask(fileUrl(path, { to, parents: true }), "MOVE").catch(withDialogAdvice);
  const notKept = done.ownership_not_kept > 0 && ` The owner or group of ${count(done.ownership_not_kept, "entry", "entries")} could not be kept.`;
  messages.tell("Restored to ", h("a", { href: viewUrl(done.path) }, done.path), ".", notKept);
  return done.path;
}
