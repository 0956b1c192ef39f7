// Single requests, to the master that the socket has found.

import { useLayoutEffect, useRef, useState } from "./html.js";
import { errorOf, live, session, status } from "./live.js";
import { PREFIX, withQuery } from "./router.js";
import { useStore } from "./store.js";

const PATIENCE_MS = 20_000;
const RETRY_MS = 250;
// See model/protocols/http_headers.py, and client/http/transport.py.
const LATE_TYPE = "application/vnd.depalma.late";
const HEARTBEATS_AFTER_S = 5;
const RESTARTS = 3;
const NOT_BEGUN = ["no_leader", "no_majority", "busy"];

function counted({ body }, onBytes) {
  let bytes = 0;
  const transform = (piece, next) => {
    onBytes((bytes += piece.length));
    next.enqueue(piece);
  };
  return new Response(body.pipeThrough(new TransformStream({ transform })));
}

const text = (bytes, from, length) => new TextDecoder("latin1").decode(bytes.subarray(from, from + length));

/** Returns the parts of a chunked body. Throws if that is not whole. */
function chunksOf(body) {
  for (let at = 0, chunks = []; ; ) {
    const [line] = /^\w+\r\n/.exec(text(body, at, 20));
    const [from, size] = [at + line.length, parseInt(line, 16)];
    if (!size) return chunks;
    chunks.push(body.subarray(from, from + size));
    at = from + size + 2;
  }
}

/** Returns what `attempt` does, for the HTTP response that a working leader has sent after its heartbeats. */
async function inner(bytes) {
  const start = bytes.findIndex((byte) => byte !== 10);
  const [head, code, fields] = /^HTTP\S+ (\d+).*\r\n([^]*?)\r\n\r\n/.exec(text(bytes, start, 65_536));
  const headers = new Headers(fields.split("\r\n").map((line) => /^(.*?): (.*)$/.exec(line).slice(1)));
  const body = bytes.subarray(start + head.length);
  if (body.length < Number(headers.get("Content-Length"))) return null;
  const content = await new Blob(headers.has("Transfer-Encoding") ? chunksOf(body) : [body]).arrayBuffer();
  return { response: new Response(null, { status: Number(code), headers }), content };
}

/** Returns `{response, content}`, or null if no whole answer came. `onHeartbeat` is told that the leader works. */
async function attempt(path, options, onBytes, onHeartbeat) {
  const origin = status.value.origin ?? location.origin;
  const stop = new AbortController();
  const moved = (changed) => changed.origin && changed.origin !== origin && stop.abort();
  let timer = setTimeout(() => stop.abort(), 3 * PATIENCE_MS);
  const waitOn = (bytes) => {
    clearTimeout(timer);
    timer = setTimeout(() => stop.abort(), 3 * PATIENCE_MS);
    onBytes?.(bytes);
    onHeartbeat();
  };
  status.listeners.add(moved);
  try {
    const response = await fetch(origin + PREFIX + path, { ...options, cache: "no-store", signal: stop.signal });
    if (response.status === 202 && response.headers.get("Content-Type") === LATE_TYPE) {
      return await inner(new Uint8Array(await counted(response, waitOn).arrayBuffer()));
    }
    clearTimeout(timer);
    return { response, content: await (onBytes ? counted(response, waitOn) : response).arrayBuffer() };
  } catch {
    return null;
  } finally {
    clearTimeout(timer);
    status.listeners.delete(moved);
  }
}

const decode = (content) => JSON.parse(new TextDecoder().decode(content));

function refusal(answer) {
  if (answer?.response.headers.get("Content-Type")?.includes("problem+json")) return errorOf(decode(answer.content));
  return new Error(answer ? `The answer was HTTP ${answer.response.status}, and not from a master.` : "No master answers.");
}

/** Returns whether a change may have been made, although its attempt has failed. */
const leavesDoubt = (answer, error) => !answer || (answer.response.status >= 500 && !NOT_BEGUN.includes(error.code));

/** No later refusal settles such a doubt, since the change itself may be its cause. */
function asUnknown(error) {
  const message = `The change may or may not have been made. The last attempt ended with: ${error.message}`;
  return Object.assign(error, { message, isUnknown: true });
}

let changes = null; // of the open form, by request

/** Until the function that it returns is called, equal changes share their key in the map `own`, and so happen once. */
export function keepKeys(own) {
  changes = own;
  return () => changes === own && (changes = null);
}

/** Returns `{key, isInDoubt}` of a change. */
function changeOf(method, path, body) {
  const request = JSON.stringify([method, path.replace(/[?&]shown=[^&]*$/, ""), body]);
  const change = changes?.get(request) ?? { key: crypto.getRandomValues(new Uint32Array(4)).join("x") };
  changes?.set(request, change);
  return change;
}

/** Repeats the request through a fail-over; a change happens once. Returns `{response, content}`. */
export async function request(method, path, body, token = session.value?.token, onBytes = null) {
  const headers = token ? { Authorization: `Bearer ${token}` } : {};
  const change = method === "GET" || /[?&]dry_run=1(&|$)/.test(path) ? null : changeOf(method, path, body);
  if (change) headers["Idempotency-Key"] = change.key;
  if (body) headers["Content-Type"] = "application/json";
  headers["Depalma-Heartbeat"] = HEARTBEATS_AFTER_S;
  let deadline = performance.now() + PATIENCE_MS;
  for (let restarts = 0; ; ) {
    let workedAt = 0;
    const options = { method, headers, body: body && JSON.stringify(body) };
    const answer = await attempt(path, options, onBytes, () => (workedAt = performance.now()));
    if (workedAt && restarts++ < RESTARTS) deadline = workedAt + PATIENCE_MS; // to find the next leader
    if (answer?.response.ok) return answer;
    const error = refusal(answer);
    if (change) change.isInDoubt ||= leavesDoubt(answer, error);
    if ((answer && answer.response.status !== 503) || performance.now() > deadline)
      throw change?.isInDoubt && error.status !== 400 ? asUnknown(error) : error; // What is invalid never passed.
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

export const call = async (...what) => decode((await request(...what)).content);
export const get = (route, query) => call("GET", withQuery(route, query));
/** Returns the bytes at a path. `onBytes` is told how many have arrived. */
export const bytesOf = async (path, onBytes) => (await request("GET", path, undefined, undefined, onBytes)).content;
export const post = (path, body) => call("POST", path, body);

/**
 * Like `useView`, for what is read once, and again when `version` changes. One request is under way at a time,
 * and the next asks for the latest query: dragging sends no more than the masters answer. Without a leader it
 * shows what the master has itself, and asks again when there is one.
 */
export function useFetched(route, query, version) {
  const path = route && withQuery(route, query);
  const [seen, setSeen] = useState({});
  const busy = useRef(false);
  const isLive = useStore(live);
  useLayoutEffect(() => {
    const known = seen.path === path && seen.version === version && !(seen.stale && isLive);
    if (!path || busy.current || known) return;
    busy.current = true;
    const done = (answer) => {
      busy.current = false;
      setSeen({ ...answer, route, path, version, stale: !isLive || !live.value });
    };
    const asked = get(route, { ...query, consistency: isLive ? null : "stale" });
    asked.then((data) => done({ data }), (error) => done({ error }));
  });
  return route && seen.route === route ? { ...seen, pending: seen.path !== path } : {};
}

/** Hands bytes to the browser as a download, never as something to show. */
export function saveFile(name, parts) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

export const dataUrl = (blob) =>
  new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(reader.result);
    reader.onerror = () => reject(reader.error);
    reader.readAsDataURL(blob);
  });
