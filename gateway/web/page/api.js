// Requests to the server. The API is described in docs/http.md. URLs are relative, so that a proxy can add a path.

import { fileUrl } from "./paths.js";

/** Longest wait for an answer that is no file. */
const ANSWER_MS = 40_000;

/** The server's refusal: what is wrong, and what to do. */
export class Refusal extends Error {
  constructor(status, error, nextStep, group = null) {
    super(error);
    this.status = status;
    this.nextStep = nextStep;
    /** The namenodes, if they have no leader. */
    this.group = group;
  }

  /** From the text of an answer, if it has one. */
  static of(status, text) {
    try {
      const body = JSON.parse(text);
      return new Refusal(status, body.error, body.next_step, body.group);
    } catch {
      return new Refusal(status, "the server did not respond", "check that it is running");
    }
  }
}

/** Returns the status, the headers and the bytes of a successful response. */
export async function request(url, { timeout = true, ...options }) {
  let response, bytes;
  try {
    response = await fetch(url, { ...options, signal: timeout ? AbortSignal.timeout(ANSWER_MS) : null });
    bytes = new Uint8Array(await response.arrayBuffer());
  } catch {
    throw response ? new Refusal(0, "the response was interrupted", "try again, and check the server's log") : Refusal.of(0, "");
  }
  if (response.status === 401 && !options.headers?.Authorization) dispatchEvent(new Event("unauthenticated"));
  if (!response.ok) {
    const asksForTicket = response.headers.get("WWW-Authenticate")?.includes("Negotiate");
    throw Object.assign(Refusal.of(response.status, new TextDecoder().decode(bytes)), { asksForTicket });
  }
  return { status: response.status, headers: response.headers, bytes };
}

/** Returns the JSON of the response, or null if it has no body. */
export async function ask(url, method = "GET", options = {}) {
  const { bytes } = await request(url, { method, ...options });
  return bytes.length > 0 ? JSON.parse(new TextDecoder().decode(bytes)) : null;
}

/** The first `length` bytes of a file that is not empty, and its `total` length. */
export async function readStart(url, length) {
  const { headers, bytes } = await request(url, { headers: { Range: `bytes=0-${length - 1}` }, cache: "no-store" });
  return { bytes: bytes.subarray(0, length), total: Number(headers.get("Content-Range")?.split("/")[1] ?? bytes.length) };
}

/** The status of `path`, or null if it does not exist. */
export const statusOf = (path) =>
  ask(fileUrl(path, { show: "status" })).catch((refusal) => {
    if (refusal.status === 404) return null;
    throw refusal;
  });

/** What the server allows. `writable` is undefined until `load` has succeeded. */
export const server = {
  writable: undefined,
  /** Both are undefined without a login. */
  user: undefined,
  superuser: undefined,
  async load() {
    if (this.writable !== undefined) return;
    const settings = await ask("api/server").catch(() => null);
    if (settings) Object.assign(this, { writable: !settings.read_only, user: settings.user, superuser: settings.superuser });
  },
};

/**
 * Asks again and again and hands each answer to `show(answer, refusal)`; not while the page is hidden, and less often if
 * answers take long, but at least every `longestMs`. Returns what ends it.
 */
export function watch(question, everyMs, show, longestMs = Infinity) {
  let [timer, ended, asking] = [0, false, false];
  const look = async () => {
    clearTimeout(timer);
    if (ended || asking || document.hidden) return;
    asking = true;
    const started = performance.now();
    const [answer, refusal] = await question().then((answer) => [answer, null], (refusal) => [null, refusal]);
    asking = false;
    if (ended) return;
    show(answer, refusal);
    timer = setTimeout(look, Math.min(longestMs, Math.max(everyMs, 10 * (performance.now() - started))));
  };
  document.addEventListener("visibilitychange", look);
  look();
  return () => {
    ended = true;
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", look);
  };
}
