import { formatNumber } from "../shared/format";
import { Card } from "./Card";
import type { Ranked } from "./cubes";

interface Props {
  name: Ranked;
  title: string;
  limit: number;
  counts: Map<string, number> | undefined;
  airports: Map<string, string>;
  selected: string | undefined;
  onSelect(airport: string | undefined): void;
}

/** The airports with the most flights. Clicking an airport filters the other charts. */
export function Ranking({ name, title, limit, counts, airports, selected, onSelect }: Props) {
  const ranked = [...(counts ?? [])].sort((a, b) => b[1] - a[1] || (a[0] < b[0] ? -1 : 1)).slice(0, limit);
  if (counts && selected && !ranked.some(([code]) => code === selected)) {
    ranked.splice(limit - 1, 1, [selected, counts.get(selected) ?? 0]);
  }
  const most = ranked[0]?.[1] || 1;
  return (
    <Card name={name} title={title} selected={selected} onClear={() => onSelect(undefined)}>
      <div class="ranking" style={{ "--rows": limit }}>
        {ranked.map(([code, flights]) => (
          <button
            key={code}
            class={selected && code !== selected ? "excluded" : ""}
            aria-pressed={code === selected}
            onClick={() => onSelect(code === selected ? undefined : code)}
          >
            <span class="bar" style={{ transform: `scaleX(${flights / most})` }} />
            <b>{code}</b>
            <span class="name">{airports.get(code)}</span>
            <span class="count">{formatNumber(flights)}</span>
          </button>
        ))}
        {counts && !ranked.length && <p class="empty">No flights</p>}
      </div>
    </Card>
  );
}
