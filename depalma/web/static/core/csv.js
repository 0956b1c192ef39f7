// Tables in text files, as RFC 4180 describes them.

const SEPARATORS = [",", "\t", ";"];

/** Returns the separator that the first line has most often outside of quotes. */
function separatorOf(text) {
  const [heading] = text.replace(/"[^"]*"/g, "").split("\n", 1);
  return SEPARATORS.toSorted((one, other) => heading.split(other).length - heading.split(one).length)[0];
}

/** Returns up to `most` rows, each a list of cells. Text that is no valid CSV is kept as it stands. */
export function parseCsv(text, most) {
  const separator = separatorOf(text);
  const cell = new RegExp(`(?:"((?:[^"]|"")*)"|([^${separator}\\r\\n]*))(${separator}|\\r\\n?|\\n|$)`, "y");
  const rows = [];
  let row = [];
  while (rows.length < most && (cell.lastIndex < text.length || row.length)) {
    const [, quoted, plain, end] = cell.exec(text);
    row.push(plain ?? quoted.replaceAll('""', '"'));
    if (end !== separator) {
      rows.push(row);
      row = [];
    }
  }
  return rows;
}
