// Which view is shown: `#/` the cluster, `#/files/a/` a directory, `#/files/a/b` a file.

import { showCluster } from "./cluster.js";
import { showDetails } from "./details.js";
import { showDirectory } from "./files.js";

const main = document.getElementById("main");
let leave = () => {};
let shown = null;

function view() {
  const address = location.hash.slice(1) || "/";
  if (!address.startsWith("/files")) return ["Cluster", "#/", showCluster];
  let path;
  try {
    path = address.slice("/files".length).split("/").map(decodeURIComponent).join("/");
  } catch {
    path = "/";
  }
  const title = `${path || "/"} · Files`;
  return [title, "#/files/", (target) => (/\/$|^$/.test(path) ? showDirectory : showDetails)(target, path || "/")];
}

function route() {
  if (location.hash === "#main") {
    main.focus();
    return;
  }
  if (location.hash === shown) return;
  const first = shown === null;
  shown = location.hash;
  leave();
  const [title, tab, show] = view();
  document.title = `${title} · Doldam`;
  for (const link of document.querySelectorAll("nav a")) {
    if (link.getAttribute("href") === tab) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  main.replaceChildren();
  leave = show(main) ?? (() => {});
  // Who uses the keyboard goes on where the new view begins.
  if (!first) main.focus({ preventScroll: true });
  scrollTo(0, 0);
}

addEventListener("hashchange", route);
route();
