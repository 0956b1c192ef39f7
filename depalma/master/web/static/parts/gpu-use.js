// What tasks use of their GPUs, in words.

import { duration, percent, size } from "../core/format.js";

const IDLE_SHOWN_S = 60;

/** `limit` is the job's `--idle-gpu` in seconds. */
export function gpuUseText({ busy_percent: busy, memory_bytes: memory, idle_s: idle }, limit) {
  const words = [busy != null && `${percent(busy)} busy`, memory != null && size(memory)];
  if (idle && limit) words.push(`idle for ${duration(idle)}: it is ended after ${duration(limit)}`);
  else if (idle >= IDLE_SHOWN_S) words.push(`idle for ${duration(idle)}`);
  return words.filter(Boolean).join(", ");
}
