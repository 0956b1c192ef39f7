// A terminal's output as lines of styled pieces. Colours become the theme's own, which stay readable.

// Control sequences; commands to the terminal, such as titles and links; choices of a character set.
const ESCAPE = /\x1b(?:\[([0-?]*)[ -/]*([@-~])|\][^\x07\x1b]*(?:\x07|\x1b\\)|[()][0-~])/g;
const COLOURS = ["grey", "red", "green", "yellow", "blue", "magenta", "cyan", ""];
const SWITCHES = {
  1: { bold: "bold" },
  3: { italic: "italic" },
  4: { underline: "underline" },
  22: { bold: "" },
  23: { italic: "" },
  24: { underline: "" },
  39: { colour: "" },
  49: { filled: "" },
};

function nearest(red, green, blue) {
  const strong = (part) => (part > Math.max(red, green, blue) * 0.6 ? 1 : 0);
  return COLOURS[strong(red) + 2 * strong(green) + 4 * strong(blue)];
}

function ofPalette(index) {
  if (index < 16) return COLOURS[index % 8];
  const cube = index - 16;
  return index < 232 ? nearest(Math.floor(cube / 36), Math.floor(cube / 6) % 6, cube % 6) : "grey";
}

function restyled(style, parameters) {
  const codes = parameters.slice(0, 200).replace("::", ":").split(/[;:]/).map(Number);
  while (codes.length) {
    const code = codes.shift();
    const within = (first) => code >= first && code < first + 8;
    let change = SWITCHES[code];
    if (within(30) || within(90)) change = { colour: COLOURS[code % 10] };
    else if (within(40) || within(100)) change = { filled: "filled" };
    else if (code === 38 || code === 48) {
      const colour = codes.shift() === 5 ? ofPalette(codes.shift()) : nearest(...codes.splice(0, 3));
      change = code === 38 ? { colour } : { filled: "filled" };
    }
    style = code === 0 ? {} : { ...style, ...change };
  }
  return style;
}

/** Returns a line's pieces `{text, classes}` and the style after it. A carriage return starts the line anew. */
export function parseLine(line, style = {}) {
  let pieces = [];
  let returned = false;
  const add = (text) =>
    text.split("\r").forEach((part, index) => {
      returned ||= index > 0;
      if (!part) return;
      if (returned) pieces = [];
      returned = false;
      pieces.push({ text: part, classes: Object.values(style).filter(Boolean).join(" ") });
    });
  let position = 0;
  for (const match of line.matchAll(ESCAPE)) {
    add(line.slice(position, match.index));
    if (match[2] === "m") style = restyled(style, match[1]);
    position = match.index + match[0].length;
  }
  add(line.slice(position));
  return { pieces, style };
}
