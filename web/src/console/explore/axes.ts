// Divides numbers and times into the bins of a histogram.
import type { Dimension, Range } from "../../shared/dashboard/Histogram";
import { formatAxis } from "../../shared/format";
import type { Value } from "../../shared/types";
import { type Field, isInteger, parseTime, type Profile } from "./fields";
import { type Bounds, literal } from "./state";

export interface Axis extends Dimension {
  /** The expression for the start of a row's bin. */
  sql: string;
  /** The size of a bin in words, as in `per day`. */
  unit: string;
  /** Return the bin for a value of `sql`. */
  binOf(value: Value): number;
  boundsOf(range: Range): Bounds;
  /** Return the bins that overlap `bounds`, or the nearest bin. */
  rangeOf(bounds: Bounds): Range;
  describeBounds(bounds: Bounds): string;
}

/** Numbers the bins. `start(bin)` is the lowest value of a bin, and `index` is its inverse. */
interface Scale {
  index(value: number): number;
  start(bin: number): number;
}

interface Grain extends Scale {
  name: string;
  /** The parts of a time that a label needs. */
  parts: Intl.DateTimeFormatOptions;
}

const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000];
const MAX_TIME_BINS = 400;
const NUMBER_BINS = 40;
const MAX_TICKS = { time: 12, number: 5 };
/** Moves a value that is on the edge of a bin into that bin, although 0.3 / 0.1 is less than 3. */
const EPSILON = 1e-9;

const DATE: Grain["parts"] = { year: "numeric", month: "short", day: "numeric" };
const CLOCK: Grain["parts"] = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
const timeFormat = (parts: Grain["parts"]) => new Intl.DateTimeFormat("en-US", { ...parts, timeZone: "UTC" });

const fixed = (name: string, ms: number, offset = 0): Grain => ({
  name,
  parts: ms < DAY ? { ...DATE, ...CLOCK } : DATE,
  index: (time) => Math.floor((time - offset) / ms),
  start: (bin) => bin * ms + offset,
});
const months = (name: string, count: number): Grain => ({
  name,
  parts: count < 12 ? { year: "numeric", month: "short" } : { year: "numeric" },
  index: (time) => Math.floor((12 * (new Date(time).getUTCFullYear() - 2000) + new Date(time).getUTCMonth()) / count),
  start: (bin) => Date.UTC(2000, bin * count),
});

const [MINUTES, DAYS] = [fixed("minute", MINUTE), fixed("day", DAY)];
const WEEKS = fixed("week", 7 * DAY, 4 * DAY); // January 5, 1970 was a Monday.
const SHORT_GRAINS = [MINUTES, fixed("5 minutes", 5 * MINUTE), fixed("15 minutes", 15 * MINUTE), fixed("hour", HOUR)];
/** The grains of bins. A rollup can have each of them. */
const GRAINS = [...SHORT_GRAINS, DAYS, WEEKS, months("month", 1), months("year", 12)];
const TICK_GRAINS = [
  ...SHORT_GRAINS, fixed("", 3 * HOUR), fixed("", 6 * HOUR), DAYS, fixed("", 2 * DAY), WEEKS,
  ...[1, 3, 6, 12, 24, 60, 120, 300, 600, 1200, 12_000].map((count) => months("", count)),
];

const binsIn = (scale: Scale, min: number, max: number) => scale.index(max) - scale.index(min) + 1;

export function axisOf(field: Field, profile: Profile): Axis {
  const { scale, sql, describe, ...rest } = (field.kind === "time" ? timeBins : numberBins)(field, profile);
  // The outliers at each end share one more bin, which has no outer bound.
  const { min, max, hasLowOutliers, hasHighOutliers } = profile;
  const [low, high] = [scale.index(min) - Number(hasLowOutliers), scale.index(max) + Number(hasHighOutliers)];
  const edge = (bin: number) => literal(field, scale.start(bin));
  const cases = [
    hasLowOutliers ? `WHEN ${field.sql} < ${edge(low + 1)} THEN ${edge(low)} ` : "",
    hasHighOutliers ? `WHEN ${field.sql} >= ${edge(high)} THEN ${edge(high)} ` : "",
  ].join("");
  const boundsOf = ([first, last]: Range): Bounds => ({
    from: hasLowOutliers && first === low ? undefined : scale.start(first),
    before: hasHighOutliers && last === high ? undefined : scale.start(last + 1),
  });
  const nearest = (value: number) => Math.max(low, Math.min(high, scale.index(value)));
  return {
    ...rest,
    title: field.name,
    extent: [low, high],
    sql: cases ? `CASE ${cases}ELSE ${sql} END` : sql,
    tick(bin) {
      const label = hasLowOutliers && bin === low ? null : rest.tick(bin);
      return label && hasHighOutliers && bin === high && field.kind === "number" ? `${label}+` : label;
    },
    boundsOf,
    rangeOf({ from, before }) {
      const first = from === undefined ? low : nearest(from);
      const last = before === undefined ? high : nearest(before) - Number(scale.start(nearest(before)) === before);
      return [first, Math.max(first, last)];
    },
    describe: (range) => describe(boundsOf(range)),
    describeBounds: describe,
  };
}

type Bins = Pick<Axis, "sql" | "unit" | "binOf" | "tick" | "isDiscrete"> & { scale: Scale; describe(bounds: Bounds): string };

function timeBins({ sql, type }: Field, { min, max, distinct }: Profile): Bins {
  // Monthly data must not get daily bins, most of which would be empty.
  const limit = Math.min(MAX_TIME_BINS, Math.max(2.5 * distinct, 24));
  const areDays = type === "DATE" || (min % DAY === 0 && max % DAY === 0 && distinct <= 2 * binsIn(DAYS, min, max));
  const grains = GRAINS.slice(areDays ? GRAINS.indexOf(DAYS) : 0);
  const scale = grains.find((grain) => binsIn(grain, min, max) <= limit) ?? grains.at(-1)!;
  const { name } = scale;
  const ticks = TICK_GRAINS.find((grain) => binsIn(grain, min, max) <= Math.min(MAX_TICKS.time, binsIn(scale, min, max)))!;
  return {
    scale,
    unit: `per ${name}`,
    sql: name.includes(" ") ? `time_bucket(INTERVAL '${name}', ${sql})` : type === "DATE" && name === "day" ? sql : `date_trunc('${name}', ${sql})`,
    binOf: (value) => scale.index(parseTime(String(value))),
    tick(bin) {
      const time = scale.start(bin);
      if (ticks.index(time) === ticks.index(scale.start(bin - 1))) return null;
      if (ticks.parts.day) return timeFormat(time % DAY ? CLOCK : { month: "short", day: "numeric" }).format(time);
      return timeFormat(new Date(time).getUTCMonth() ? { month: "short" } : { year: "numeric" }).format(time);
    },
    describe({ from, before }) {
      const times = [from, before].filter((time) => time !== undefined);
      // A link can have bounds that are not the edges of bins.
      const { parts } = [scale, DAYS, MINUTES].find((grain) => times.every((time) => grain.start(grain.index(time)) === time))
        ?? { parts: { ...DATE, ...CLOCK, second: "2-digit" } as const };
      const format = timeFormat(parts);
      if (from === undefined) return before === undefined ? "Any time" : `Before ${format.format(before)}`;
      return before === undefined ? `From ${format.format(from)}` : format.formatRange(from, parts.hour ? before : before - 1);
    },
  };
}

function numberBins(field: Field, { min, max, isWhole }: Profile): Bins {
  // The second term keeps the edges of the bins far enough apart for floating-point arithmetic.
  const size = Math.max(Math.abs(min), Math.abs(max));
  const needed = Math.max((max - min) / NUMBER_BINS, size * (isWhole ? 1e-12 : 1e-6), isWhole ? 1 : 1e-300);
  const exponent = Math.floor(Math.log10(needed));
  const factor = [1, 2, 5, 10].find((one) => Number(`${one}e${exponent}`) >= needed) ?? 10;
  const start = (bin: number) => Number(`${bin * factor}e${exponent}`);
  const width = start(1);
  const scale: Scale = { start, index: (value) => Math.floor(value / width + (width < 1 ? EPSILON : 0)) };
  const isDiscrete = isWhole && width === 1;
  const step = [1, 2, 4, 5, 10, 20, 25].find((bins) => /^[125]0*$/.test(`${bins * factor}`) && binsIn(scale, min, max) <= bins * MAX_TICKS.number) ?? 50;
  const label = (value: number) =>
    value && (Math.abs(value) >= 1e15 || Math.abs(value) < 1e-6)
      ? value.toExponential()
      : value.toLocaleString("en-US", { maximumSignificantDigits: 17, useGrouping: size >= 10_000 });
  const widthSql = literal(field, width);
  const rounded = `floor(${field.sql} / ${widthSql}${width < 1 ? ` + ${EPSILON.toExponential()}` : ""}) * ${widthSql}`;
  return {
    scale,
    isDiscrete,
    unit: isDiscrete ? "per value" : `in bins of ${label(width)}`,
    sql: width !== 1 ? rounded : isInteger(field) ? field.sql : `floor(${field.sql})`,
    binOf: (value) => Math.round(Number(value) / width),
    tick: (bin) => (bin % step ? null : size >= 10_000 && step * width >= size / 100 ? formatAxis(start(bin)) : label(start(bin))),
    describe({ from, before }) {
      if (from === undefined) return before === undefined ? "Any value" : `Under ${label(before)}`;
      if (before === undefined) return `${label(from)} or more`;
      if (!isWhole || ![from, before].every(Number.isSafeInteger)) return `${label(from)} to under ${label(before)}`;
      return before - from === 1 ? label(from) : `${label(from)} to ${label(before - 1)}`;
    },
  };
}
