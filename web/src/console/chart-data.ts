// Chooses a chart for a result, and converts rows to points.
import { familyOf, formatValue } from "../shared/format";
import type { Value } from "../shared/types";
import type { Result } from "./results";

export const KINDS = ["Bar", "Line", "Scatter"] as const;
export const NO_COLUMN = -1;
const MAX_POINTS = 10_000;
const MAX_BARS = 50;
const COLORS = 6;

/** A chart. The numbers are indexes of columns, because names can repeat. */
export interface ChartSpec {
  kind: (typeof KINDS)[number];
  x: number;
  y: number;
  color: number;
}

export interface Point {
  x: string | number | Date;
  y: number;
  series: string;
  color: string;
  /** The exact values, for the tooltip. */
  title: string;
}

export interface ChartData {
  points: Point[];
  /** The values of X in the order of the result, or null if the axis is continuous. */
  categories: string[] | null;
  legend: { label: string; color: string }[];
  /** The number of points that cannot be drawn, because X or Y is NULL or not finite. */
  omitted: number;
}

/** Return the chart that suits `result`, or null if it has no numeric column. */
export function defaultSpec({ columns, rows }: Result): ChartSpec | null {
  const find = (...families: string[]) =>
    columns.flatMap(({ type }, index) => (families.includes(familyOf(type)) ? index : []));
  const [numbers, times, labels] = [find("number"), find("time"), find("text", "boolean")];
  if (numbers[0] === undefined) return null;
  const sample = rows.slice(0, MAX_POINTS);
  const distinct = (index: number) => new Set(sample.map((row) => row[index])).size;
  const isUnique = (index: number) => distinct(index) === sample.length;
  const colorFor = (x: number) =>
    (isUnique(x) ? undefined : labels.find((one) => one !== x && distinct(one) <= COLORS)) ??
    NO_COLUMN;

  const [time, label] = [times[0], labels[0]];
  if (time !== undefined) return { kind: "Line", x: time, y: numbers[0], color: colorFor(time) };
  if (label !== undefined && (isUnique(label) || numbers[1] === undefined)) {
    return { kind: "Bar", x: label, y: numbers[0], color: colorFor(label) };
  }
  const [x, y = x] = numbers as [number, number?];
  const isSorted = sample.every((row, i) => !i || Number(row[x]) > Number(sample[i - 1]![x]));
  const kind = !isSorted ? "Scatter" : sample.length <= 24 ? "Bar" : "Line";
  return { kind, x, y, color: colorFor(x) };
}

const toNumber = (value: Value) => (value === null ? NaN : Number(value));

/** Parse an ISO date or timestamp. A timestamp without a zone is drawn as if it were in UTC. */
function toDate(value: Value): Date {
  const text = String(value).replace(" ", "T");
  return new Date(/T[\d:.]+$/.test(text) ? `${text}Z` : text);
}

const isDrawable = ({ x, y }: Point) =>
  Number.isFinite(y) && (typeof x === "string" || Number.isFinite(Number(x)));

export function chartData({ columns, rows }: Result, spec: ChartSpec): ChartData {
  const family = spec.kind === "Bar" ? "text" : familyOf(columns[spec.x]!.type);
  const toX = family === "number" ? toNumber : family === "time" ? toDate : formatValue;
  const shown = [...new Set([spec.x, spec.y, spec.color])].filter((index) => index !== NO_COLUMN);
  const [categories, series] = [new Set<string>(), new Set<string>()];
  const points: Point[] = [];
  for (const row of rows.slice(0, MAX_POINTS)) {
    const at = (index: number) => row[index] ?? null;
    const x = toX(at(spec.x));
    if (typeof x === "string") {
      if (categories.size === MAX_BARS && !categories.has(x)) break;
      categories.add(x);
    }
    const name = spec.color === NO_COLUMN ? "" : formatValue(at(spec.color));
    series.add(name);
    const title = shown.map((index) => `${columns[index]!.name}: ${formatValue(at(index))}`);
    points.push({ x, y: toNumber(at(spec.y)), series: name, color: "", title: title.join("\n") });
  }
  // If there are too many series, the last color stands for all the remaining ones.
  const named = [...series].slice(0, series.size > COLORS ? COLORS - 1 : COLORS).sort();
  const colorAt = (index: number) => `var(--series-${index < 0 ? COLORS : index + 1})`;
  for (const point of points) point.color = colorAt(named.indexOf(point.series));
  const legend = named.map((label, index) => ({ label, color: colorAt(index) }));
  if (series.size > named.length) {
    legend.push({ label: `${series.size - named.length} others`, color: colorAt(-1) });
  }
  return {
    points,
    categories: toX === formatValue ? [...categories] : null,
    legend: spec.color === NO_COLUMN ? [] : legend,
    omitted: points.filter((point) => !isDrawable(point)).length,
  };
}
