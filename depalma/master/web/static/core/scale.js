// The axes of a plot. A scale is `{share(value), ticks}`: where a value is from 0 to 1, and the values to label.

const TIME_STEPS_S = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200];
const DAY_S = 86400;
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 12 });

/** Each of these returns the smallest round distance between ticks that is at least `least`. */
export const STEPS = {
  decimal: (least) => [1, 2, 5, 10, 20].map((n) => n * 10 ** Math.floor(Math.log10(least))).find((n) => n >= least),
  binary: (least) => 2 ** Math.ceil(Math.log2(least)),
  time(least) {
    if (least < 1) return STEPS.decimal(least);
    return TIME_STEPS_S.find((step) => step >= least) ?? DAY_S * Math.ceil(STEPS.decimal(least / DAY_S));
  },
};

// The distance between two values must be a finite number above zero, also for a loss that has diverged.
const [TINY, HUGE] = [1e-300, 1e300];
const within = (least, value) => Math.max(least, Math.min(HUGE, value));

function multiples(step, low, high) {
  const first = Math.ceil(low / step - 1e-6);
  const length = Math.floor(high / step + 1e-6) - first + 1;
  return Array.from({ length }, (_, index) => Number(((first + index) * step).toPrecision(12)));
}

/** With `rounded`, the ends are ticks, so the scale does not move with every report. */
export function linearScale(least, most, intervals, { stepFor = STEPS.decimal, rounded } = {}) {
  let [low, high] = [within(-HUGE, least), within(-HUGE, most)];
  if (high - low <= 1e-8 * Math.abs(high) + TINY)
    [low, high] = Math.abs(high) > TINY ? [Math.min(0, 2 * low), Math.max(0, 2 * high)] : [0, 1];
  const step = stepFor((high - low) / intervals);
  if (rounded) [low, high] = [Math.floor(low / step) * step, Math.ceil(high / step) * step];
  return { share: (value) => (within(-HUGE, value) - low) / (high - low), ticks: multiples(step, low, high) };
}

export function logScale(least, most, intervals) {
  const log = (value) => Math.log10(within(TINY, value));
  const margin = log(most) - log(least) > 1e-6 ? (log(most) - log(least)) / 25 : 0.5;
  const [low, high] = [log(least) - margin, log(most) + margin];
  const decades = high - low;
  const powers = multiples(Math.ceil(decades / intervals), Math.floor(low), high);
  const digits = [[1, 2, 5], [1, 3]].find(({ length }) => length * decades <= intervals + 1) ?? [1];
  const ticks =
    decades < 1
      ? linearScale(10 ** low, 10 ** high, intervals).ticks
      : powers.flatMap((power) => digits.map((digit) => Number(`${digit}e${power}`)));
  const isInside = (tick) => tick >= TINY && tick <= HUGE && log(tick) >= low && log(tick) <= high;
  return { share: (value) => (log(value) - low) / decades, ticks: ticks.filter(isInside) };
}

/**
 * Returns a short text with all digits of a tick, since neighbours may differ only in the last one. If one of the
 * `ticks` of its axis needs an exponent, all have one.
 */
export function tickText(tick, ticks) {
  const needsExponent = (one) => one && (Math.abs(one) < 1e-3 || Math.abs(one) >= 1e9);
  return tick && ticks.some(needsExponent) ? tick.toExponential() : COMPACT.format(tick);
}
