// What the column profiles and the administration page share.
import type { Table, Value } from "../shared/types";

export type Row = Record<string, Value>;

/** Return the rows of `table`, with their values by column name. */
export function recordsOf({ columns, rows }: Table): Row[] {
  return rows.map((row) => Object.fromEntries(columns.map(({ name }, index) => [name, row[index]!])));
}

/** A bar and its percentage. The bar is red from `alarm` percent on. */
export function Meter({ percent, alarm = Infinity }: { percent: number; alarm?: number }) {
  return (
    <>
      <span class={percent >= alarm ? "meter full" : "meter"} aria-hidden="true">
        <i style={{ width: `${Math.min(percent, 100)}%` }} />
      </span>
      {Number(percent.toFixed(2))}%
    </>
  );
}
