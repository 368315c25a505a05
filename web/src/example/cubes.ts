// Cross-filtering: each chart is filtered by the selections in all other charts.
//
// One histogram at a time is *brushed*. Every tile is grouped by that histogram's bins, and is not
// filtered by its brush. Moving the brush therefore only adds up other rows of the same results.
import type { Tile, Value } from "../shared/types";
import type { Config } from "./backend";
import { BRUSHABLE, type Brushable, DIMENSIONS, type Range } from "./dimensions";
import type { Results } from "./live";

export const RANKINGS = ["origin", "dest"] as const;
export type Ranked = (typeof RANKINGS)[number];
export type Selection = { [name in Brushable]?: Range } & { [name in Ranked]?: string };

export interface Totals {
  flights: number;
  departed: number;
  onTime: number;
  delayMinutes: number;
  miles: number;
}

/** The numbers that the dashboard shows. Each chart maps a bin or an airport to its flights. */
export type View = { totals: Totals } & Record<Brushable, Map<number, number>> & Record<Ranked, Map<string, number>>;

/** Return the parameters that apply `selection`. User input never becomes part of the SQL. */
function filters(selection: Selection): Record<string, Value> {
  const parameters: Record<string, Value> = { origin: selection.origin ?? null, dest: selection.dest ?? null };
  for (const name of BRUSHABLE) {
    const range = selection[name];
    [parameters[`${name}_from`], parameters[`${name}_to`]] = range ? DIMENSIONS[name].bounds(range) : [null, null];
  }
  return parameters;
}

/** Return the tiles to subscribe to. They do not depend on the position of the brush in `brushed`. */
export function tilesFor(statements: Config["statements"], selection: Selection, brushed: Brushable) {
  const others = { ...selection, [brushed]: undefined };
  const tile = (sql: string, chart: Brushable | Ranked): Tile => ({
    sql,
    parameters: { ...filters({ ...others, [chart]: undefined }), brushed, chart },
  });
  const tiles: Record<string, Tile> = {
    totals: { sql: statements.totals, parameters: { ...filters(others), brushed } },
  };
  for (const chart of BRUSHABLE) if (chart !== brushed) tiles[chart] = tile(statements.histogram, chart);
  for (const chart of RANKINGS) tiles[chart] = tile(statements.ranking, chart);
  return tiles;
}

/** Compute the dashboard's numbers for one position of the brush, or for no brush. */
export function viewOf(rows: Results["rows"], brushed: Brushable, brush: Range | undefined): View {
  // A canceled flight has no delay. Its bin is null, and no brush includes it.
  const isBrushed = (bin: Value | undefined) => !brush || (typeof bin === "number" && bin >= brush[0] && bin <= brush[1]);

  function counts<Key>(chart: Brushable | Ranked): Map<Key, number> {
    const found = new Map<Key, number>();
    const add = (key: Key, flights: number) => key !== null && found.set(key, (found.get(key) ?? 0) + flights);
    if (chart === brushed) for (const row of rows.totals!) add(row[0] as Key, Number(row[1]));
    else for (const row of rows[chart]!) if (isBrushed(row[0])) add(row[1] as Key, Number(row[2]));
    return found;
  }

  const selected = rows.totals!.filter((row) => isBrushed(row[0]));
  const sum = (column: number) => selected.reduce((total, row) => total + Number(row[column]), 0);
  return {
    totals: { flights: sum(1), departed: sum(2), onTime: sum(3), delayMinutes: sum(4), miles: sum(5) },
    day: counts("day"),
    hour: counts("hour"),
    delay: counts("delay"),
    distance: counts("distance"),
    origin: counts("origin"),
    dest: counts("dest"),
  };
}
