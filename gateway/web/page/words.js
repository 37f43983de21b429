// Formats numbers, sizes, times, permissions and names.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const whole = new Intl.NumberFormat("en");
const date = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });

export const number = (value) => whole.format(value);

/** `1 block`, `2 blocks`. */
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;

export function size(bytes) {
  let [value, unit] = [bytes, 0];
  while (value >= 1023.95 && unit < UNITS.length - 1) [value, unit] = [value / 1024, unit + 1];
  return `${unit === 0 ? Math.round(value) : value.toFixed(1)} ${UNITS[unit]}`;
}

/** How long something takes or took, in one unit. */
export function span(ms) {
  const seconds = ms / 1000;
  if (seconds < 1) return "less than 1 s";
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

/** A time in the browser's time zone. A file's time can be beyond the range of `Date`. */
export const moment = (ms) => (Number.isNaN(new Date(ms).getTime()) ? `${ms} ms since 1970` : date.format(new Date(ms)));

/** The permissions of an entry, as `ls -l` prints them. */
export function permissions(entry) {
  const bits = parseInt(entry.permissions, 8);
  const letters = [..."rwxrwxrwx"].map((letter, index) => (bits & (0o400 >> index) ? letter : "-"));
  if (bits & 0o1000) letters[8] = bits & 1 ? "t" : "T";
  return (entry.is_link ? "l" : entry.kind === "file" ? "-" : "d") + letters.join("") + (entry.has_acl ? "+" : "");
}

/** Characters that are invisible, break the line or change the direction of text. */
const HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;
/** Joiners and variation selectors: part of the spelling of emoji and of some scripts. */
const JOINER = /[\u200c\u200d\ufe0e\ufe0f]/;

/** `text` with its hidden characters written like `\u{202e}`, so that one name cannot pass for another. */
export function visible(text) {
  return text.replace(HIDDEN, (letter, at) =>
    JOINER.test(letter) && text.charCodeAt(at - 1) > 0x7f ? letter : `\\u{${letter.codePointAt(0).toString(16)}}`,
  );
}

/** Reverses `visible` in text that the user edited, for the hidden characters of `original`. */
export const unescaped = (edited, original) =>
  (original.match(HIDDEN) ?? []).reduce((text, letter) => text.replaceAll(visible(letter), letter), edited);
