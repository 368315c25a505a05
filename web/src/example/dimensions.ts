// The dimensions of the histograms. Their bins must match those in accel_dask/demo/app/statements.py.
import type { Dimension, Range } from "../shared/dashboard/Histogram";
import { formatNumber } from "../shared/format";
import type { Value } from "../shared/types";

interface Filterable extends Dimension {
  /** Return the smallest and the largest column value in a range of bins. */
  bounds(range: Range): [Value, Value];
}

const DAY_MS = 86_400_000;
const DAY = new Intl.DateTimeFormat("en-US", { dateStyle: "medium", timeZone: "UTC" });
const MONTH = new Intl.DateTimeFormat("en-US", { month: "short", timeZone: "UTC" });
const dateOf = (bin: number) => new Date(bin * DAY_MS);
const isoDate = (bin: number) => dateOf(bin).toISOString().slice(0, 10);
const clock = (hour: number) => `${hour}:00`;
const signed = (value: number) => formatNumber(value).replace("-", "−");

export const formatDay = (iso: string) => DAY.format(new Date(iso));

/** Return a dimension with bins of equal width. Its outer bins also contain all outliers. */
function numeric(title: string, unit: string, start: number, width: number, bins: number, tickStep: number): Filterable {
  const unbounded = 1_000_000;
  const edge = (bin: number) => start + bin * width;
  return {
    title,
    extent: [0, bins - 1],
    bounds: ([first, last]) => [
      first === 0 ? -unbounded : edge(first),
      last === bins - 1 ? unbounded : edge(last + 1) - 1,
    ],
    describe([first, last]) {
      if (last === bins - 1) return first === 0 ? "Any value" : `${signed(edge(first))} ${unit} or more`;
      if (first === 0) return `Under ${signed(edge(last + 1))} ${unit}`;
      return `${signed(edge(first))} to ${signed(edge(last + 1) - 1)} ${unit}`;
    },
    tick: (bin) => (edge(bin) % tickStep ? null : signed(edge(bin)) + (bin === bins - 1 ? "+" : "")),
  };
}

export const DIMENSIONS = {
  day: {
    title: "Flights per day",
    extent: [Date.UTC(2013, 0, 1) / DAY_MS, Date.UTC(2013, 11, 31) / DAY_MS],
    bounds: ([first, last]) => [isoDate(first), isoDate(last)],
    describe: ([first, last]) => DAY.formatRange(dateOf(first), dateOf(last)),
    tick: (bin) => (dateOf(bin).getUTCDate() === 1 ? MONTH.format(dateOf(bin)) : null),
  },
  hour: {
    title: "Scheduled departure",
    extent: [5, 23],
    bounds: ([first, last]) => [first, last],
    describe: ([first, last]) => `${clock(first)} to ${last}:59`,
    tick: (bin) => (bin % 4 === 2 ? clock(bin) : null),
  },
  delay: numeric("Delay in minutes", "min", -20, 5, 29, 30),
  distance: numeric("Distance in miles", "mi", 0, 100, 28, 1000),
} satisfies Record<string, Filterable>;

export type Brushable = keyof typeof DIMENSIONS;
export const BRUSHABLE = Object.keys(DIMENSIONS) as Brushable[];
