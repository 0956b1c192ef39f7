// Numbers, sizes and times for humans, and back. Times are seconds since the epoch, shown in the chosen zone.

import { zone } from "./preferences.js";

export const NOTHING = "–";
const NUMBERS = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const SECONDS = { d: 86400, h: 3600, m: 60, s: 1 };

export const number = (value) => (value == null ? NOTHING : NUMBERS.format(value));
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const percent = (value) => (value > 0 && value < 0.5 ? "<1%" : `${Math.round(value)}%`);
/** Like `percent_done` of depalma/model/output/progress.py: rounded down, since 100% says that the work is done. */
export const percentDone = (fraction) => `${Math.floor((100 * fraction).toFixed(6))}%`;
export const sum = (values) => values.reduce((total, value) => total + value, 0);
/** Begins a sentence with a capital, unless it begins with a name such as `h1` or `memory_bytes`. */
export const capital = (text) => text.replace(/^[a-z](?=[a-z]*([ ,:;]|$))/, (letter) => letter.toUpperCase());

const SIGNIFICANT = new Intl.NumberFormat("en", { maximumSignificantDigits: 17 });

/**
 * Returns a function that shows a reported number with four digits, or as many as tell it from the other `values`. No
 * fraction looks like a whole number. The API has null for NaN and infinity.
 */
export function figures(values) {
  const rising = [...new Set(values)].filter((value) => value != null).sort((one, other) => one - other);
  const neighbours = new Map(rising.map((value, place) => [value, rising.slice(Math.max(0, place - 1), place + 2)]));
  return (value) => {
    if (value == null) return "NaN";
    const magnitude = Math.abs(value);
    const hasExponent = magnitude >= 1e9 || (value && magnitude < 1e-3);
    const others = [...(neighbours.get(value) ?? []), hasExponent ? value : Math.round(value)].filter((one) => one !== value);
    let digits = hasExponent ? 4 : Math.max(4, String(Math.round(magnitude)).length);
    while (digits < 17 && others.some((other) => other.toPrecision(digits) === value.toPrecision(digits))) digits++;
    const rounded = Number(value.toPrecision(digits));
    return hasExponent ? rounded.toExponential() : SIGNIFICANT.format(rounded);
  };
}

/** Returns a number that a task has reported, which may have any magnitude. */
export const figure = figures([]);

export function size(bytes) {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const value = bytes / 1024 ** power;
  return `${number(value < 100 ? value : Math.round(value))} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

export function duration(seconds) {
  if (seconds == null) return NOTHING;
  if (seconds <= 0) return "0s";
  if (seconds < 1) return `${Math.round(seconds * 1000)}ms`;
  if (seconds < 10) return `${number(seconds)}s`;
  const units = Object.entries(SECONDS).filter(([, length]) => length <= seconds);
  const [[large, largeLength], [small, smallLength] = []] = units;
  const rest = Math.floor((seconds % largeLength) / smallLength);
  return `${Math.floor(seconds / largeLength)}${large}${rest ? ` ${rest}${small}` : ""}`;
}

/** Returns `2026-12-24 18:30:00`. */
export function dateTime(at) {
  const date = new Date(at * 1000);
  const shown = new Date(date - (zone.value === "UTC" ? 0 : date.getTimezoneOffset() * 60_000));
  return at == null || isNaN(shown) ? NOTHING : shown.toISOString().slice(0, -5).replace("T", " ");
}

/** Like `dateTime`, without the date if that is today's. */
export const time = (at) => dateTime(at).replace(dateTime(Date.now() / 1000).slice(0, 11), "");

export const isoTime = (at) => new Date(at * 1000).toJSON()?.replace(/\.\d+/, "");

/** Returns the time of what a `datetime-local` field holds. */
export const parseDateTime = (text) => new Date(zone.value === "UTC" ? `${text}Z` : text) / 1000;

/** Returns a text that the master reads as exactly these seconds. */
export function exactDuration(seconds) {
  const [unit, length] = Object.entries(SECONDS).find(([, each]) => seconds % each === 0) ?? ["s", 1];
  return `${seconds / length}${unit}`;
}

/** Returns a typed time for the master to read. It refuses a bare number but 0, which the master takes for seconds. */
export function withUnit(text) {
  if (!/^[\d.]+$/.test(text) || !Number(text)) return text;
  const typed = text.slice(0, 20);
  throw new Error(`Add a unit: ${typed}s, ${typed}m, ${typed}h or ${typed}d.`);
}

/** Returns a text that the master reads as exactly these bytes. */
export function exactSize(bytes) {
  const power = [4, 3, 2, 1, 0].find((each) => bytes % 1024 ** each === 0);
  return `${bytes / 1024 ** power}${"BKMGT"[power]}`;
}

export function parseNumber(text) {
  if (!/^-?(\d{1,15}(\.\d+)?|\.\d+)$/.test(text)) throw new Error(`“${text.slice(0, 40)}” is not a number.`);
  return Number(text);
}

export const parseList = (text) =>
  text
    .split(",")
    .map((word) => word.trim())
    .filter(Boolean);
