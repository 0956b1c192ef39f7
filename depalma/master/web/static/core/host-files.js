// The files in the scratch directory of an attempt, which its host hands out in pieces.
//
// A file is `{name, size_bytes, problem, read(limit, onBytes)}`. A file with a `problem` cannot be read.

import { request } from "./api.js";
import { withQuery } from "./router.js";

async function read(task, route, query, start = 0, length = Infinity, onBytes = null) {
  const [pieces, versions] = [[], new Set()];
  for (let done = 0, ended = false; done < length && !ended; done += pieces.at(-1).byteLength) {
    onBytes?.(done);
    const path = withQuery(`/v1/tasks/${task.id}/${route}`, { ...query, attempt: task.attempt, offset: start + done });
    const { response, content } = await request("GET", path);
    if (versions.add(response.headers.get("Depalma-Modified-Ns")).size > 1)
      throw new Error("The task changed this file during the download. Try again, or use the command above the list.");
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

async function list(task, route) {
  const files = JSON.parse(await (await read(task, route)).text());
  return files.map((file) => ({ size_bytes: 0, ...file, name: decoded(file.path) }));
}

/** Returns the files that a running task has written so far. */
export async function listLiveFiles(task) {
  const readable = (file) => ({ ...file, read: (...how) => read(task, "live-files", { path: file.path }, 0, ...how) });
  return (await list(task, "live-files")).map(readable);
}

/** Returns the files that an ended task has left. Its host serves the bytes of all of them in a row. */
export async function listLeftFiles(task) {
  let end = 0;
  return (await list(task, "left-files")).map((file) => {
    const start = end;
    end += file.size_bytes;
    const readFile = async (limit = Infinity, onBytes = null) => {
      const length = Math.min(limit, file.size_bytes);
      const content = await read(task, "left-files", { part: "bytes" }, start, length, onBytes);
      if (content.size < length) throw new Error(`Host ${task.host} has removed this file.`);
      return content;
    };
    return { ...file, read: readFile };
  });
}
