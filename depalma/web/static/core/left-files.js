// The files that an attempt has left in its scratch directory. Its host has a list of them, and all their bytes in a row.

import { request } from "./api.js";
import { withQuery } from "./router.js";

async function read(task, part, start = 0, length = Infinity) {
  const pieces = [];
  for (let done = 0, ended = false; done < length && !ended; done += pieces.at(-1).byteLength) {
    const query = { part, attempt: task.attempt, offset: start + done };
    const { response, content } = await request("GET", withQuery(`/v1/tasks/${task.id}/left-files`, query));
    pieces.push(content.slice(0, length - done));
    ended = response.headers.get("Depalma-Ended") === "true" || !content.byteLength;
  }
  return new Blob(pieces);
}

function decoded(path) {
  try {
    return decodeURIComponent(path);
  } catch {
    return path; // The name is not UTF-8.
  }
}

/** Returns `{name, size_bytes, problem, read(limit)}` for each file. A file with a `problem` cannot be read. */
export async function listLeftFiles(task) {
  let end = 0;
  return JSON.parse(await (await read(task, "index")).text()).map(({ path, size_bytes = 0, problem }) => {
    const start = end;
    end += size_bytes;
    const readFile = async (limit = Infinity) => {
      const length = Math.min(limit, size_bytes);
      const content = await read(task, "bytes", start, length);
      if (content.size < length) throw new Error(`Host ${task.host} has removed this file.`);
      return content;
    };
    return { name: decoded(path), size_bytes, problem, read: readFile };
  });
}
