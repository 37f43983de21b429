// The way to the server. What can be asked for is described in docs/http.md.

/** Longest wait for an answer that is no file. */
const ANSWER_MS = 40_000;

/** The server's refusal: what is wrong, and what to do. */
export class Refusal extends Error {
  constructor(status, error, nextStep) {
    super(error);
    this.status = status;
    this.nextStep = nextStep;
  }

  /** From the text of an answer, if it has one. */
  static of(status, text) {
    try {
      const body = JSON.parse(text);
      return new Refusal(status, body.error, body.next_step);
    } catch {
      return new Refusal(status, "the server did not answer", "see whether it runs");
    }
  }
}

/** Asks, and returns what was answered in JSON, if anything was. */
export async function ask(url, method = "GET") {
  let answer;
  try {
    answer = await fetch(url, { method, signal: AbortSignal.timeout(ANSWER_MS) });
  } catch {
    throw Refusal.of(0, "");
  }
  const text = await answer.text().catch(() => "");
  if (!answer.ok) throw Refusal.of(answer.status, text);
  return text ? JSON.parse(text) : null;
}

/**
 * Asks again and again and hands each answer to `show(answer, refusal)`; not while the page is hidden, and less often if
 * answers take long. Returns what ends it.
 */
export function watch(question, everyMs, show) {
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
    timer = setTimeout(look, Math.max(everyMs, 10 * (performance.now() - started)));
  };
  document.addEventListener("visibilitychange", look);
  look();
  return () => {
    ended = true;
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", look);
  };
}
