// Sorts the rows of a result by their SQL values, although many of these arrive as strings.
import { familyOf, formatValue } from "../shared/format";
import type { Value } from "../shared/types";
import type { Result } from "./results";

export interface Order {
  column: number;
  direction: "ascending" | "descending";
}

/** An approximate position, and an exact value that breaks ties. */
type Key = [number, string | bigint];

/** Return the order after a click on `column`: ascending, then descending, then the original. */
export function nextOrder(order: Order | null, column: number): Order | null {
  if (order?.column !== column) return { column, direction: "ascending" };
  return order.direction === "ascending" ? { column, direction: "descending" } : null;
}

function numberKey(value: Value): Key {
  if (value === "NaN") return [Infinity, 1n];
  // Large integers and decimals can round to the same double. A column has only one scale.
  const isExact = typeof value === "string" && !value.endsWith("Infinity");
  return [Number(value), isExact ? BigInt(value.replace(".", "")) : 0n];
}

function timeKey(value: Value): Key {
  const [, year, rest] = /^([+-]?\d+)(.*?)Z?$/.exec(String(value)) ?? [];
  return [Number(year ?? value), rest ?? ""]; // Only an infinite time has no year.
}

function intervalKey(value: Value): Key {
  const [months = 0, days = 0, seconds = 0] = String(value).match(/[-\d.]+/g)!.map(Number);
  return [(months * 30 + days) * 86400 + seconds, ""];
}

function keyFor(type: string): (value: Value) => Key {
  if (familyOf(type) === "number") return numberKey;
  if (familyOf(type) === "time") return timeKey;
  return type === "INTERVAL" ? intervalKey : (value) => [0, formatValue(value)];
}

const compare = <T>(a: T, b: T) => (a < b ? -1 : a > b ? 1 : 0);

/** Return the rows in `order`, with NULL last. Equal rows keep their order. */
export function sorted({ columns, rows }: Result, { column, direction }: Order): Value[][] {
  const [keyOf, sign] = [keyFor(columns[column]!.type), direction === "ascending" ? 1 : -1];
  return rows
    .filter((row) => row[column] !== null)
    .map((row) => ({ row, key: keyOf(row[column]!) }))
    .sort(({ key: a }, { key: b }) => sign * (compare(a[0], b[0]) || compare(a[1], b[1])))
    .map(({ row }) => row)
    .concat(rows.filter((row) => row[column] === null));
}
