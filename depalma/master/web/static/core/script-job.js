// Makes a job of a command line or a script. A script is sent among the job's inputs, as `depalmactl submit` does it.

import { dataUrl } from "./api.js";
import { quote } from "./text.js";

const BY_SUFFIX = { py: "python3", r: "Rscript", jl: "julia", pl: "perl", rb: "ruby", js: "node", zsh: "zsh" };
const BLOCK_BYTES = 512;

const encode = (text) => new TextEncoder().encode(text);

/** Returns the blocks of one file in a tar archive. */
function tarMember(name, text) {
  const content = encode(text);
  const header = new Uint8Array(BLOCK_BYTES);
  const put = (offset, field) => header.set(encode(field), offset);
  put(0, name);
  put(100, "0000755");
  put(124, content.length.toString(8).padStart(11, "0"));
  put(156, "0"); // a regular file
  put(148, " ".repeat(8)); // The checksum counts its own field as spaces.
  put(148, `${header.reduce((total, byte) => total + byte).toString(8).padStart(6, "0")}\0`);
  return [header, content, new Uint8Array((BLOCK_BYTES - (content.length % BLOCK_BYTES)) % BLOCK_BYTES)];
}

async function archiveOf(files) {
  const members = Object.entries(files).flatMap(([name, text]) => tarMember(name, text));
  const tar = new Blob([...members, new Uint8Array(2 * BLOCK_BYTES)]);
  const packed = await new Response(tar.stream().pipeThrough(new CompressionStream("gzip"))).blob();
  return { inline: (await dataUrl(packed)).split(",")[1] };
}

// No program has this name, so an edited command that misses the script fails. `script` would be one.
export const PASTED = "pasted-script";

/** A file is a script, and so is a text that begins with `#`. Any other is a command, of however many lines. */
export const isScript = (text, file) => Boolean(file) || text.trim().startsWith("#");

/** Returns the name for a job that runs a script. Everybody sees names, so no other argument may become one. */
export const scriptName = (text, file) => file || /^\s*(?:[\w.-]+ +)*?(?:\S*\/)?([\w.-]+\.(?:py|sh|R|jl))(?!\S)/.exec(text)?.[1];

/** Whether a script asks for something in its comments, which only `depalmactl` reads. */
export const hasDirectives = (text) => /^#(SBATCH|DEPALMA| \/\/\/ script)\b/m.test(text);

/**
 * Returns the fields of a job that runs the text. `file` is the name of the file that it came from, if any.
 * A browser cannot lock an environment as `--with` does, so each task installs the `packages` for itself.
 */
export async function programOf(text, file, packages) {
  const install = packages.length ? `pip install -q ${packages.map(quote).join(" ")} || exit; ` : "";
  if (!isScript(text, file)) return { line: install + text.trim() };
  const name = (file || PASTED).replace(/[^\w.-]/g, "_").slice(-80);
  const suffix = Object.keys(BY_SUFFIX).find((ending) => name.toLowerCase().endsWith(`.${ending}`));
  const interpreter = /^\s*#! *(\S.*)/.exec(text)?.[1] ?? BY_SUFFIX[suffix] ?? '"$(command -v bash || echo /bin/sh)"';
  // By these two files the master knows a script that a copy may edit (api/form_scripts.py).
  const inputs = await archiveOf({
    ".depalma/start": `${install}exec ${interpreter} "$DEPALMA_SCRATCH/.depalma/script/${name}" "$@"\n`,
    [`.depalma/script/${name}`]: text,
  });
  return { argv: [name], script: true, inputs };
}
