import { formatCompact, formatNumber } from "../shared/format";
import type { Totals } from "./cubes";

const ratio = (part: number, whole: number, unit: string) => (whole ? (part / whole).toFixed(1) + unit : "–");

const KPIS: [title: string, format: (totals: Totals) => string][] = [
  ["Flights", (t) => formatNumber(t.flights)],
  ["Departed on time", (t) => ratio(100 * t.onTime, t.departed, "%")],
  ["Average delay", (t) => ratio(t.delayMinutes, t.departed, " min")],
  ["Canceled", (t) => formatNumber(t.flights - t.departed)],
  ["Scheduled miles", (t) => formatCompact(t.miles)],
];

export function Kpis({ totals }: { totals: Totals | undefined }) {
  return (
    <dl class="kpis">
      {KPIS.map(([title, format]) => (
        <div class="card">
          <dt>{title}</dt>
          <dd>{totals && format(totals)}</dd>
        </div>
      ))}
    </dl>
  );
}
