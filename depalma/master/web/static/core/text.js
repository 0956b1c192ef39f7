// Text that users wrote, made fit to be shown or pasted into a shell.

const MAX_LENGTH = 10_000;
// Control characters but tab and newline, and what is invisible or turns the direction of the text around it.
const HIDDEN = /[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060\u2066-\u2069\ufeff]/g;

const hex = (number, digits) => number.toString(16).toUpperCase().padStart(digits, "0");

/** Returns the text with hidden characters spelled out, cut to a length that a browser lays out at once. */
export function visible(text) {
  const rest = text.length - MAX_LENGTH;
  const half = MAX_LENGTH / 2; // the end stays too: it is what matters of a traceback
  const kept = rest > 100 ? `${text.slice(0, half)} … (${rest} more characters) … ${text.slice(-half)}` : text;
  return kept.replace(HIDDEN, (character) => `‹U+${hex(character.charCodeAt(0), 4)}›`);
}

/** Returns a word as a shell takes it literally. */
export function quote(word) {
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
  if (word.search(HIDDEN) < 0 && !/[\t\n]/.test(word)) return `'${word.replaceAll("'", "'\\''")}'`;
  const escaped = (character) => Array.from(new TextEncoder().encode(character), (byte) => `\\x${hex(byte, 2)}`);
  const spelled = (character) => (character === "\n" ? "\\n" : escaped(character).join(""));
  return `$'${word.replace(/[^ -~]|['\\]/gu, spelled)}'`;
}

/** Returns the `depalmactl` command with these words, or lists of words, each of which a shell takes literally. */
export const ctl = (...words) => ["depalmactl", ...words.flat(Infinity).map(String).map(quote)].join(" ");

/** Returns `{tag: ["a", "b"], all: true, user: ""}` as the words `--tag a --tag b --all`. */
export function flags(options) {
  return Object.entries(options).flatMap(([name, values]) =>
    [values]
      .flat()
      .filter((value) => value || value === 0)
      .flatMap((value) => (value === true ? [`--${name}`] : [`--${name}`, value])),
  );
}
