// Tables in text files, as RFC 4180 describes them.

/** Returns up to `most` rows, each a list of cells. Text that is no valid CSV is kept as it stands. */
export function parseCsv(text, separator, most) {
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
