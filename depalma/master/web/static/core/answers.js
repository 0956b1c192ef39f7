// The answers to any number of GET paths, for views whose requests depend on what other answers hold.

import { get } from "./api.js";
import { useLayoutEffect, useRef, useState } from "./html.js";
import { live, watch } from "./live.js";
import { withQuery } from "./router.js";
import { useStore } from "./store.js";

/** Returns an entry whose `answer` is filled when one comes, and whose `stop` ends that. */
function begin({ route, query, watched }, changed) {
  const entry = { answer: {} };
  const receive = (answer) => {
    entry.answer = answer;
    changed();
  };
  if (watched) entry.stop = watch(withQuery(route, query), receive);
  else {
    entry.isStale = !live.value;
    const asked = get(route, { ...query, consistency: entry.isStale ? "stale" : null });
    asked.then((data) => receive({ data }), (error) => receive({ error }));
  }
  return entry;
}

/**
 * Returns `{data, error}` for each request `{route, query, watched, version}`. One that is `watched` stays current
 * as with `useView`. The others are read as with `useFetched`: once for each `version`.
 */
export function useAnswers(requests) {
  const entries = useRef(new Map()).current;
  const [, redraw] = useState();
  const isLive = useStore(live);
  const keys = requests.map((request) => JSON.stringify(request));
  useLayoutEffect(() => {
    for (const [key, entry] of entries) {
      const deservesRetry = isLive && (entry.isStale || entry.answer.error);
      if (keys.includes(key) && !deservesRetry) continue;
      entry.stop?.();
      entries.delete(key);
    }
    for (const [place, key] of keys.entries())
      if (!entries.has(key)) entries.set(key, begin(requests[place], () => redraw({})));
  }, [keys.join(), isLive]);
  useLayoutEffect(() => () => entries.forEach((entry) => entry.stop?.()), []);
  return keys.map((key) => entries.get(key)?.answer ?? {});
}
