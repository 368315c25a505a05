// The state of the page, its form in the URL, and the SQL for it.
//
// A link is untrusted, so none of its text is copied into SQL. A name must be that of a field, a bound
// is parsed as a number and printed again, and a value becomes a string literal.
import { type Field, isInteger, type Measure, parseTime } from "./fields";

/** The values from `from` up to, but not including, `before`. Times are in Unix milliseconds. */
export interface Bounds {
  from?: number;
  before?: number;
}

/** Selects the rows that are within the bounds or have one of the values. Only a category has strings. */
export interface Filter extends Bounds {
  values: (string | null)[];
}

export interface State {
  /** Without a measure, the charts count rows. */
  measure?: Measure;
  /** Without a list, the page has its default charts. */
  charts?: Field[];
  filters: Map<Field, Filter>;
}

/** The limit applies to charts and to filters, which keeps a batch below the default of `gateway.max_tiles`. */
export const MAX_CHARTS = 16;
export const RANKING_ROWS = 7;

export const hasBounds = ({ from, before }: Bounds) => from !== undefined || before !== undefined;

function parseBound({ kind, type }: Field, text: string): number {
  if (kind === "number") return /^-?\d+(\.\d+)?(e[-+]?\d+)?$/.test(text) ? Number(text) : NaN;
  const pattern = type === "DATE" ? /^\d{4}-\d\d-\d\d$/ : /^\d{4}-\d\d-\d\d(T\d\d:\d\d(:\d\d)?)?$/;
  return kind === "time" && pattern.test(text) ? parseTime(text) : NaN;
}

const printBound = ({ kind }: Field, bound: number) =>
  kind === "time" ? new Date(bound).toISOString().replace(/(T00:00:00)?\.000Z$/, "") : String(bound);

/** Parse a query string. `ignored` has the settings that are invalid or name no field. */
export function parseState(query: URLSearchParams, fields: Field[]): { state: State; ignored: string[] } {
  const state: State = { filters: new Map() };
  const find = (name: string | undefined) => fields.find((field) => field.name === name);

  function apply(key: string, text: string): boolean {
    if (key === "chart") {
      const [field, charts] = [find(text), state.charts ?? []];
      if (field ? charts.length === MAX_CHARTS : text) return false;
      state.charts = field && !charts.includes(field) ? [...charts, field] : charts;
      return true;
    }
    if (key === "sum" || key === "avg") {
      const field = find(text);
      if (field?.kind !== "number" || state.measure) return false;
      state.measure = { aggregate: key, field };
      return true;
    }
    const [, operator, name] = /^(is|null|from|before)\.(.*)$/s.exec(key) ?? [];
    const field = find(name);
    if (!field || (state.filters.size === MAX_CHARTS && !state.filters.has(field))) return false;
    const filter = state.filters.get(field) ?? { values: [] };
    if (operator === "from" || operator === "before") {
      const bound = parseBound(field, text);
      if (!Number.isFinite(bound)) return false;
      filter[operator] = bound;
    } else {
      if (operator === "is" && field.kind !== "category") return false;
      filter.values = [...new Set([...filter.values, operator === "is" ? text : null])];
    }
    state.filters.set(field, filter);
    return true;
  }

  const ignored = [...query].filter(([key, text]) => !apply(key, text));
  return { state, ignored: ignored.map((setting) => setting.join("=")) };
}

export function printState({ measure, charts, filters }: State): URLSearchParams {
  const query = new URLSearchParams();
  if (measure) query.append(measure.aggregate, measure.field.name);
  for (const [field, filter] of filters) {
    for (const value of filter.values) query.append(`${value === null ? "null" : "is"}.${field.name}`, value ?? "");
    for (const side of ["from", "before"] as const) {
      if (filter[side] !== undefined) query.append(`${side}.${field.name}`, printBound(field, filter[side]));
    }
  }
  if (charts?.length === 0) query.append("chart", "");
  for (const { name } of charts ?? []) query.append("chart", name);
  return query;
}

/** Return the SQL for a bound, or for a value of a category. */
export function literal(field: Field, value: number | string): string {
  if (typeof value === "number") {
    const text = printBound(field, value);
    if (field.kind === "time") return `'${text.replace("T", " ")}'`;
    // An exponent makes the literal a DOUBLE. Otherwise, DuckDB would round it to the column's precision.
    return field.type === "FLOAT" && !text.includes("e") ? `${text}e0` : text;
  }
  if (field.type === "BOOLEAN" ? /^(true|false)$/.test(value) : isInteger(field) && /^-?\d+$/.test(value)) return value;
  return `'${value.replaceAll("'", "''").replaceAll("\0", "' || chr(0) || '")}'`;
}

/** Compare the plain column with constants. Such a condition prunes shards, and is leakproof under a row policy. */
function condition(field: Field, { values, from, before }: Filter): string {
  const listed = values.filter((value) => value !== null).map((value) => literal(field, value));
  const bounds = [
    from !== undefined && `${field.sql} >= ${literal(field, from)}`,
    before !== undefined && `${field.sql} < ${literal(field, before)}`,
  ];
  const alternatives = [
    bounds.filter(Boolean).join(" AND "),
    listed.length > 0 && `${field.sql} IN (${listed.join(", ")})`,
    values.includes(null) && `${field.sql} IS NULL`,
  ].filter(Boolean);
  return alternatives.length > 1 ? `(${alternatives.join(" OR ")})` : alternatives.join("");
}

/**
 * Return the FROM and WHERE clauses, with the filters of all fields except `own`.
 *
 * The conditions are sorted, so that equal filters give equal SQL. Tiles with equal clauses can share a scan.
 */
function source(table: string, { filters }: State, own?: Field): string {
  const conditions = [...filters].filter(([field]) => field !== own).map(([field, filter]) => condition(field, filter));
  return `FROM ${table}${conditions.length ? `\nWHERE ${conditions.sort().join("\n  AND ")}` : ""}`;
}

const aggregated = (measure?: Measure) => (measure ? `${measure.aggregate}(${measure.field.sql})` : "count(*)");

export const totalSql = (table: string, state: State, measure?: Measure) => `SELECT ${aggregated(measure)}\n${source(table, state)}`;

export const histogramSql = (table: string, state: State, field: Field, bin: string) =>
  `SELECT ${bin} AS bin, ${aggregated(state.measure)}\n${source(table, state, field)}\nGROUP BY 1\nORDER BY 1`;

/** The selected values are sorted first, so that the limit never removes them. */
export function rankingSql(table: string, state: State, field: Field): string {
  const filter = state.filters.get(field);
  const order = `${filter ? `(${condition(field, filter)}) IS TRUE DESC, ` : ""}2 DESC NULLS LAST, 1`;
  const limit = Math.max(RANKING_ROWS, filter?.values.length ?? 0);
  return `SELECT ${field.sql}, ${aggregated(state.measure)}\n${source(table, state, field)}\nGROUP BY 1\nORDER BY ${order}\nLIMIT ${limit}`;
}
