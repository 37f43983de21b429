// Files on their way into the cluster, one after another, whatever view is shown.

import { Refusal, statusOf } from "./api.js";
import { question } from "./ask.js";
import { bar, focusOn, h, patch, say } from "./dom.js";
import { fileUrl, join } from "./paths.js";
import { size } from "./words.js";

const panel = document.getElementById("uploads");
const items = new Set();
const closeAll = h("button", { class: "plain", onclick: () => items.forEach((item) => item.close()) }, "Close all");
panel.append(closeAll);
let last = Promise.resolve();

/** Stores `files` in `directory`; `changed` is called after each. */
export function upload(files, directory, changed) {
  for (const file of files) {
    const item = new Item(file, join(directory, file.name));
    items.add(item);
    panel.append(item.element);
    last = last.then(() => item.run()).then(changed);
  }
  arrange();
}

/** The panel is there while something is in it; what has ended goes all at once when nothing else is left. */
function arrange() {
  panel.hidden = items.size === 0;
  closeAll.hidden = items.size < 2 || [...items].some((item) => !item.ended);
}

class Item {
  constructor(file, path) {
    this.file = file;
    this.path = path;
    this.text = h("p", { class: "figures" });
    this.bar = h("div", {}, bar(0));
    this.button = h("button", { class: "plain", onclick: () => this.close() }, "Cancel");
    this.element = h("article", { "aria-label": file.name }, h("p", { class: "name" }, h("strong", {}, file.name), this.button), this.bar, this.text);
    this.show(0, "Waiting");
  }

  show(share, text) {
    patch(this.bar.firstChild, bar(share));
    this.text.textContent = text;
  }

  /** Ends it, or puts away what has ended. */
  close() {
    this.closed = true;
    this.request?.abort();
    const hadFocus = panel.contains(document.activeElement);
    this.element.remove();
    items.delete(this);
    arrange();
    if (hadFocus) focusOn(panel.querySelector("button:not([hidden])"));
  }

  async run() {
    if (this.closed) return;
    try {
      const overwrite = await this.mayReplace();
      if (overwrite === null) return this.close();
      const stored = await this.send(overwrite);
      this.show(1, `${size(stored.bytes)} uploaded`);
      say(`Uploaded ${this.file.name}`);
    } catch (refusal) {
      this.text.replaceChildren(h("strong", { class: "danger" }, refusal.message), h("span", {}, refusal.nextStep ?? ""));
      say(`${this.file.name} was not uploaded: ${refusal.message}`);
    }
    this.ended = true;
    this.button.textContent = "Close";
    arrange();
  }

  /** Whether to replace what is there; `null` if the user says no. Asked before anything is sent. */
  async mayReplace() {
    const there = await statusOf(this.path);
    // It was cancelled meanwhile.
    if (this.closed) return null;
    if (there === null) return false;
    this.show(0, "Waiting for confirmation");
    const text = "A file with this name exists. It will be replaced when the upload is complete.";
    // The user may be about to press Enter for something else.
    return question({ title: `Replace ${this.file.name}?`, text, yes: "Replace", danger: true });
  }

  /** By the older way to send, since the newer one does not tell how far it is. */
  send(overwrite) {
    return new Promise((resolve, reject) => {
      const request = new XMLHttpRequest();
      this.request = request;
      request.open("PUT", fileUrl(this.path, { overwrite }));
      request.upload.onprogress = ({ loaded }) => {
        const all = Math.max(1, this.file.size);
        this.show(loaded / all, loaded < all ? `${size(loaded)} of ${size(all)}` : "Syncing to disk");
      };
      request.onload = () => {
        if (request.status === 201) resolve(JSON.parse(request.responseText));
        else reject(Refusal.of(request.status, request.responseText));
      };
      request.onerror = () => reject(Refusal.of(0, ""));
      request.onabort = () => reject(new Refusal(0, "cancelled", ""));
      request.send(this.file);
    });
  }
}
