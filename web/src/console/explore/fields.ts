// The columns that Explore can chart, their statistics, and the default choice of charts and totals.
//
// All statistics are results of the user's own queries, so they cover only what the user can read.
import { familyOf } from "../../shared/format";
import type { Dataset, Value } from "../../shared/types";

export interface Field {
  name: string;
  type: string;
  description?: string | null;
  /** A category has a ranking, and the others have histograms. The kind does not depend on the data. */
  kind: "time" | "number" | "category";
  /** The quoted name. */
  sql: string;
}

export interface Measure {
  aggregate: "sum" | "avg";
  field: Field;
}

export interface Profile {
  /** The number of values that are not NULL. */
  count: number;
  /** An estimate of the number of distinct values. */
  distinct: number;
  /** The range of the values without outliers. Times are in Unix milliseconds, and a category has its lengths. */
  min: number;
  max: number;
  hasLowOutliers: boolean;
  hasHighOutliers: boolean;
  isFinite: boolean;
  isWhole: boolean;
}

const CANDIDATES = { time: 3, number: 12, category: 12 };
/** The share of the values at each end that can be treated as outliers. */
const TAIL = 0.01;
/** Times outside this range are placeholders, such as 9999-12-31. */
const REAL_TIMES = [Date.UTC(1000, 0), Date.UTC(9000, 0)] as const;

// These patterns match the words of a name. The first one changes a column's kind, and the others only defaults.
const IDENTIFIER = /\b(id|key|code|zip|zipcode|sku)$/;
const NOT_A_QUANTITY = /\b(year|quarter|month|week|day|weekday|hour|minute|time|lat|latitude|lon|lng|longitude|number)$/;
const ADDITIVE = /\b(amount|revenue|sales|total|cost|profit|quantity|qty|count|bytes|distance)\b/;
const words = (name: string) => name.replace(/([a-z])([A-Z])/g, "$1 $2").replaceAll("_", " ").toLowerCase();

export const identifier = (name: string) => `"${name.replaceAll('"', '""')}"`;
export const isInteger = ({ type }: { type: string }) => /^U?[A-Z]*INT(EGER)?$/.test(type);

/** Parse an ISO date or timestamp as UTC. Return NaN if it is invalid. */
export const parseTime = (text: string) => Date.parse(/T.*\d$/.test(text) ? `${text}Z` : text);

export function fieldsOf({ columns }: Dataset): Field[] {
  return columns.flatMap((column): Field | [] => {
    const family = familyOf(column.type);
    const field = { ...column, sql: identifier(column.name) };
    if (family === "number" && isInteger(column) && IDENTIFIER.test(words(column.name))) return { ...field, kind: "category" };
    if (family === "number" || family === "time") return { ...field, kind: family };
    return family !== "nested" && /^(VARCHAR|BOOLEAN|UUID|ENUM)\b/.test(column.type) ? { ...field, kind: "category" } : [];
  });
}

/** Return the fields from which the defaults are chosen. This bounds the work for a wide table. */
export function candidatesOf(fields: Field[]): Field[] {
  const seen = { time: 0, number: 0, category: 0 };
  return fields.filter(({ kind }) => ++seen[kind] <= CANDIDATES[kind]);
}

/**
 * Return the query for a field's profile.
 *
 * Numbers are grouped by magnitude and times by month, which reveals outliers. Unlike approximate
 * quantiles, the groups do not depend on the order of the rows, so a link always gets the same bins.
 */
export function profileSql(table: string, field: Field): string {
  const { sql, kind, type } = field;
  const value = kind !== "category" ? sql : type === "VARCHAR" ? `strlen(${sql})` : "0";
  const isWhole = kind === "number" && !isInteger(field) ? `bool_and(${sql} = floor(${sql}))` : "true";
  const groups = {
    number: ` GROUP BY sign(${sql}), floor(8 * ln(nullif(abs(${sql}::DOUBLE), 0))) ORDER BY 3`,
    time: ` GROUP BY date_trunc('month', ${sql}) ORDER BY 3`,
    category: "",
  };
  return `SELECT count(${sql}), approx_count_distinct(${sql}), min(${value}), max(${value}), ${isWhole} FROM ${table}${groups[kind]}`;
}

/** Summarize the result of `profileSql`. */
export function profileOf({ kind }: Field, rows: Value[][]): Profile {
  const parse = (value: Value | undefined) => (kind === "time" ? parseTime(String(value)) : Number(value));
  const groups = rows
    .map(([count, distinct, min, max, isWhole]) => ({ count: Number(count), distinct: Number(distinct), min: parse(min), max: parse(max), isWhole }))
    .filter(({ count }) => count > 0);
  const [lowest, highest] = kind === "time" ? REAL_TIMES : [-1e300, 1e300];
  const finite = groups.filter(({ min, max }) => min >= lowest && max < highest);
  const sum = (list: typeof groups, key: "count" | "distinct") => list.reduce((total, group) => total + group[key], 0);
  const tail = TAIL * sum(finite, "count");
  const afterTail = (list: typeof groups, seen = 0) => list.find(({ count }) => (seen += count) > tail);
  let [first, last] = [afterTail(finite), afterTail([...finite].reverse())];
  if (first && last) {
    // A tail is cut off only if it would take much of the axis.
    const span = last.max - first.min;
    if (!span || first.min - finite[0]!.min <= span / 2) first = finite[0];
    if (!span || finite.at(-1)!.max - last.max <= span / 2) last = finite.at(-1);
  }
  return {
    count: sum(groups, "count"),
    distinct: sum(groups, "distinct"),
    min: first?.min ?? 0,
    max: last?.max ?? 0,
    hasLowOutliers: first !== groups[0],
    hasHighOutliers: last !== groups.at(-1),
    isFinite: finite.length === groups.length,
    isWhole: finite.every(({ isWhole }) => isWhole),
  };
}

/** Rate a field's chart: 0 is informative, 1 is less so, and 2 is a last resort. */
function penalty(field: Field, { count, distinct, max }: Profile, rows: number): number {
  if (distinct < 2) return 2;
  if (field.kind === "category" && (distinct > Math.max(count / 2, 20) || max > 200)) return 2;
  const isMinor = field.kind === "category" ? distinct > 1000 : field.kind === "number" && NOT_A_QUANTITY.test(words(field.name));
  return isMinor || count < rows / 2 ? 1 : 0;
}

/** Choose the charts and the totals that a dataset with `rows` rows has by default. */
export function chooseDefaults(profiles: Map<Field, Profile>, rows: number): { charts: Field[]; totals: Measure[] } {
  const rate = (field: Field) => penalty(field, profiles.get(field)!, rows);
  const all = [...profiles.keys()].sort((a, b) => rate(a) - rate(b));
  const useful = all.filter((field) => rate(field) < 2);
  const of = (kind: Field["kind"]) => (useful.length ? useful : all).filter((field) => field.kind === kind);
  const [times, numbers, categories] = [of("time"), of("number"), of("category")];
  // Rankings and histograms alternate. A time series is as wide as three of them, and a row has four.
  const turn = (field: Field) => (field.kind === "category" ? categories.indexOf(field) : numbers.indexOf(field) + 0.5);
  const others = [...categories, ...numbers].sort((a, b) => turn(a) - turn(b));
  const totals = numbers
    .filter((field) => profiles.get(field)!.isFinite && !NOT_A_QUANTITY.test(words(field.name)))
    .map((field): Measure => ({ aggregate: ADDITIVE.test(words(field.name)) ? "sum" : "avg", field }));
  return { charts: [...times.slice(0, 1), ...others.slice(0, times.length ? 9 : 8)], totals: totals.slice(0, 4) };
}
