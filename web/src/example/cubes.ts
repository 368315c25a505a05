// Cross-filtering: each chart is filtered by the selections in all other charts.
//
// One histogram at a time is *brushed*. Every tile is grouped by that histogram's bins, and is not
// filtered by its brush. Moving the brush therefore only adds up other rows of the same results.
import type { Range } from "../shared/dashboard/Histogram";
import type { Statement, Value } from "../shared/types";
import type { Config } from "./backend";
import { BRUSHABLE, type Brushable, DIMENSIONS } from "./dimensions";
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

/** Return the tiles to load. They do not depend on the position of the brush in `brushed`. */
export function tilesFor(statements: Config["statements"], selection: Selection, brushed: Brushable) {
  const others = { ...selection, [brushed]: undefined };
  const tile = (sql: string, chart: Brushable | Ranked): Statement => ({
    sql,
    parameters: { ...filters({ ...others, [chart]: undefined }), brushed, chart },
  });
  const tiles: Record<string, Statement> = {
    totals: { sql: statements.totals, parameters: { ...filters(others), brushed } },
  };
  for (const chart of BRUSHABLE) if (chart !== brushed) tiles[chart] = tile(statements.histogram, chart);
  for (const chart of RANKINGS) tiles[chart] = tile(statements.ranking, chart);
  return tiles;
}

/**
 * Index the results, and return a function that computes the dashboard's numbers for a brush.
 *
 * The index has running sums along the brushed histogram, so each number needs one subtraction.
 */
export function indexCubes(rows: Results["rows"], brushed: Brushable): (brush: Range | undefined) => View {
  const totals = rows.totals!;
  const own = new Map(totals.filter(([bin]) => bin !== null).map(([bin, flights]) => [Number(bin), Number(flights)]));
  // A canceled flight has no delay, so its bin is null. That bin is last, and no brush includes it.
  const found = new Set(Object.values(rows).flatMap((cube) => cube.map((row) => row[0])));
  const bins = [...found].filter((bin) => typeof bin === "number").sort((a, b) => a - b);
  const positions = new Map<unknown, number>([...bins, null].map((bin, index) => [bin, index + 1]));

  function runningSums(cube: Value[][], column: number): Float64Array {
    const sums = new Float64Array(positions.size + 1);
    for (const row of cube) sums[positions.get(row[0])!]! += Number(row[column]);
    for (let index = 1; index < sums.length; index++) sums[index]! += sums[index - 1]!;
    return sums;
  }

  function sumsByBar(cube: Value[][]): [Value, Float64Array][] {
    const bars = new Map<Value, Value[][]>();
    for (const row of cube) bars.get(row[1]!)?.push(row) ?? bars.set(row[1]!, [row]);
    bars.delete(null);
    return Array.from(bars, ([bar, barRows]) => [bar, runningSums(barRows, 2)]);
  }

  const measures = [1, 2, 3, 4, 5].map((column) => runningSums(totals, column));
  const charts = [...BRUSHABLE, ...RANKINGS]
    .filter((chart) => chart !== brushed)
    .map((chart) => ({ chart, bars: sumsByBar(rows[chart]!) }));

  return (brush) => {
    const start = brush ? bins.filter((bin) => bin < brush[0]).length : 0;
    const end = brush ? bins.filter((bin) => bin <= brush[1]).length : positions.size;
    const inBrush = (sums: Float64Array) => sums[end]! - sums[start]!;
    const [flights, departed, onTime, delayMinutes, miles] = measures.map(inBrush);
    const view: Record<string, unknown> = { totals: { flights, departed, onTime, delayMinutes, miles }, [brushed]: own };
    for (const { chart, bars } of charts) {
      const counts = new Map<Value, number>();
      for (const [bar, sums] of bars) if (inBrush(sums) > 0) counts.set(bar, inBrush(sums));
      view[chart] = counts;
    }
    return view as View;
  };
}
