// Makes a job of a command line or a script.

import { dataUrl } from "./api.js";
import { ctl, flags, quote } from "./text.js";

// No program has this name, so an edited command that misses the script fails. `script` would be one.
export const PASTED = "pasted-script";

/** A file is a script, and so is a text that begins with `#`. Any other is a command, of however many lines. */
export const isScript = (text, file) => Boolean(file) || text.trim().startsWith("#");

/** Returns the name for a job that runs a script. Everybody sees names, so no other argument may become one. */
export const scriptName = (text, file) => file || /^\s*(?:[\w.-]+ +)*?(?:\S*\/)?([\w.-]+\.(?:py|sh|R|jl))(?!\S)/.exec(text)?.[1];

/** Returns the name that `depalmactl` gives to a job without one: that of its program. */
export const programName = (text) => (isScript(text) ? "script" : text.trim().split(/[\s=]/)[0].split("/").at(-1).slice(0, 200));

/** Whether a script asks for something in its comments, which only `depalmactl` reads. */
export const hasDirectives = (text) => /^#(SBATCH|DEPALMA| \/\/\/ script)\b/m.test(text);

/**
 * Returns the fields of a job that runs the text. `file` is the name of the file that it came from, if any.
 * A browser cannot lock an environment as `--with` does, so each task installs the `packages` for itself.
 */
export async function programOf(text, file, packages = []) {
  if (!text.trim()) throw new Error("Type a command, or open a script.");
  if (!isScript(text, file)) {
    const install = packages.length ? `pip install -q ${packages.map(quote).join(" ")} || exit; ` : "";
    return { line: install + text.trim() };
  }
  const name = (file || PASTED).replace(/[^\w.-]/g, "_").slice(-80);
  const inline = (await dataUrl(new Blob([file ? text : text.trimStart()]))).split(",")[1];
  return { argv: [name], script: { name, text: { inline }, packages } };
}

/** Returns the `depalmactl` command that begins with `words`, and runs the same program. `saved` is the file's text. */
export function withProgram(words, { text = "", file, saved }, cwd) {
  if (!isScript(text, file)) return ctl(words, "--", text.trim() || "COMMAND");
  const command = ctl(words, flags({ "in-scratch": !cwd }), file || "-");
  if (file) return text === saved ? command : ""; // No command runs edits that the file lacks.
  return `${command} <<< ${quote(text.trim())}`;
}
