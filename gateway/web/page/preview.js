// The beginning of a text file. It is always shown as plain text, whatever it contains.

import { refusalText } from "./actions.js";
import { readStart } from "./api.js";
import { h } from "./dom.js";
import { fileUrl } from "./paths.js";
import { size, visible } from "./words.js";

const PREVIEW_BYTES = 64 * 1024;

/** A section that fills itself. */
export function preview(path, file) {
  const content = h("div", {}, note(file.bytes === 0 ? "This file is empty." : "Loading …"));
  if (file.bytes > 0) {
    const show = (children) => content.replaceChildren(...children);
    readStart(fileUrl(path), PREVIEW_BYTES).then(render, (refusal) => [refusalText(refusal)]).then(show);
  }
  return h("section", {}, h("h2", {}, "Preview"), content);
}

const note = (text) => h("p", { class: "quiet" }, text);

function render({ bytes, total }) {
  const isPartial = bytes.length < total;
  const text = decode(bytes, isPartial);
  if (text === null) return [note("No preview: this file is not UTF-8 text.")];
  const pre = h("pre", { class: "preview", role: "region", "aria-label": "File contents", tabindex: 0 });
  pre.textContent = text.replaceAll("\r\n", "\n").replace(/[^\n\t]+/g, visible);
  return isPartial ? [pre, note(`Showing the first ${size(bytes.length)} of ${size(total)}.`)] : [pre];
}

/** Returns null for binary data. A partial file may end within a character. */
function decode(bytes, isPartial) {
  if (bytes.includes(0)) return null;
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes, { stream: isPartial });
  } catch {
    return null;
  }
}
