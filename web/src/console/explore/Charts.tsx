// The cards of the Explore page.
import type { ComponentChildren } from "preact";
import { Card } from "../../shared/dashboard/Card";
import { Histogram } from "../../shared/dashboard/Histogram";
import { Ranking } from "../../shared/dashboard/Ranking";
import { formatAxis, formatNumber } from "../../shared/format";
import type { Axis } from "./axes";
import type { Tile } from "./batch";
import type { Field, Measure } from "./fields";
import { type Filter, hasBounds, RANKING_ROWS } from "./state";

export const titleOf = (measure?: Measure) =>
  measure ? `${measure.aggregate === "sum" ? "Total" : "Average"} ${measure.field.name}` : "Rows";

/** Format a count in full, and round other numbers to a few digits. */
export function formatMeasure(value: number): string {
  const size = Math.abs(value);
  if (!Number.isFinite(value)) return String(value);
  if (size >= 1e10 || size < 1) return formatAxis(value);
  return formatNumber(Number(value.toFixed(size >= 10_000 ? 0 : 2)));
}

export const stateOf = (tile: Tile | undefined, sql: string | undefined) => (!tile ? "loading" : tile.sql === sql ? "" : "outdated");

interface Props {
  field: Field;
  /** The axis of a histogram. It is undefined until the field's profile has loaded. */
  axis: Axis | undefined;
  measure: Measure | undefined;
  filter: Filter | undefined;
  sql: string | undefined;
  tile: Tile | undefined;
  onFilter(filter: Filter, isFinal?: boolean): void;
  actions: ComponentChildren;
}

export function Chart({ field, axis, measure, filter = { values: [] }, sql, tile, onFilter, actions }: Props) {
  const { values } = filter;
  const rows = tile?.rows?.map(([key, value]) => [key ?? null, value === null ? null : Number(value)] as const);
  const toggle = (value: string | null) =>
    onFilter({ ...filter, values: values.includes(value) ? values.filter((one) => one !== value) : [...values, value] });
  const selected = [
    ...(hasBounds(filter) ? [axis?.describeBounds(filter) ?? "Range"] : []),
    ...values.map((value) => (value === null ? "NULL" : value || "empty string")),
  ];

  function histogram(axis: Axis) {
    const [low, high] = axis.extent;
    const bars = rows
      ?.flatMap(([key, value]) => (key !== null && Number.isFinite(value) ? [[axis.binOf(key), value!] as const] : []))
      .filter(([bin]) => bin >= low && bin <= high);
    const nulls = rows?.find(([key]) => key === null);
    const omitted = rows?.filter(([key, value]) => key !== null && value !== null && !Number.isFinite(value)).length;
    return (
      <>
        <Histogram
          dimension={axis}
          values={bars && new Map(bars)}
          brush={hasBounds(filter) ? axis.rangeOf(filter) : undefined}
          onBrush={(range, isFinal) => onFilter({ values: [], ...(range && axis.boundsOf(range)) }, isFinal)}
          empty="No values"
          format={formatMeasure}
        />
        <footer>
          <span>{titleOf(measure)} {axis.unit}{omitted ? `, without ${omitted} non-finite` : ""}</span>
          {nulls && (
            <button aria-pressed={values.includes(null)} title="Select the rows without a value" onClick={() => toggle(null)}>
              <i>NULL</i> {nulls[1] === null ? "–" : formatMeasure(nulls[1])}
            </button>
          )}
        </footer>
      </>
    );
  }

  return (
    <Card
      name={`${field.kind} ${stateOf(tile, sql)}`}
      title={field.name}
      description={`${field.name}: ${field.description || field.type}`}
      selected={selected.join(", ")}
      onClear={() => onFilter({ values: [] })}
      actions={actions}
    >
      {tile?.error ? (
        <p class="notice danger" role="alert">{tile.error.detail}</p>
      ) : field.kind === "category" ? (
        <Ranking
          limit={RANKING_ROWS}
          values={rows && new Map(rows.map(([key, value]) => [key === null ? null : String(key), value]))}
          selected={values}
          onToggle={toggle}
          missing={measure ? null : 0}
          empty="No rows"
          format={formatMeasure}
        />
      ) : axis ? (
        histogram(axis)
      ) : (
        <div class="ranking" style={{ "--rows": RANKING_ROWS }} />
      )}
    </Card>
  );
}
