import { formatNumber } from "../format";

type Key = string | null;

interface Props<K extends Key> {
  limit: number;
  /** The value of each key. A key whose value is null has no bar. */
  values: Map<K, number | null> | undefined;
  selected: K[];
  onToggle(key: K): void;
  /** The message for a ranking without keys. */
  empty: string;
  /** The value of a selected key that is not in `values`. */
  missing?: number | null;
  names?: Map<K, string>;
  format?(value: number): string;
}

type Entry = [Key, number | null];

/** Sort by descending value and then by key, with nulls last. */
function byRank([key, value]: Entry, [otherKey, otherValue]: Entry): number {
  const isFirst = key !== null && (otherKey === null || key < otherKey);
  return (otherValue ?? -Infinity) - (value ?? -Infinity) || (isFirst ? -1 : 1);
}

/** The keys with the highest values. Selected keys are always listed. */
export function Ranking<K extends Key>(props: Props<K>) {
  const { limit, values, selected, names, missing = 0, format = formatNumber } = props;
  const chosen = selected.map((key): [K, number | null] => [key, values?.has(key) ? values.get(key)! : missing]);
  const others = [...(values ?? [])].filter(([key]) => !selected.includes(key)).sort(byRank);
  const ranked = values ? [...chosen, ...others.slice(0, Math.max(0, limit - chosen.length))].sort(byRank) : [];
  const length = (value: number | null) => (Number.isFinite(value) ? Math.abs(value!) : 0);
  const longest = Math.max(0, ...ranked.map(([, value]) => length(value))) || 1;
  return (
    <div class="ranking" style={{ "--rows": Math.max(limit, ranked.length) }}>
      {ranked.map(([key, value]) => (
        <button
          key={JSON.stringify(key)}
          class={selected.length && !selected.includes(key) ? "excluded" : ""}
          aria-pressed={selected.includes(key)}
          onClick={() => props.onToggle(key)}
        >
          <span class={value! < 0 ? "bar negative" : "bar"} style={{ transform: `scaleX(${length(value) / longest})` }} />
          <b class={key ? "" : "special"} title={key ?? undefined}>{key === null ? "NULL" : key || "empty string"}</b>
          <span class="name">{names?.get(key)}</span>
          <span class="count">{value === null ? "–" : format(value)}</span>
        </button>
      ))}
      {values && !ranked.length && <p class="empty">{props.empty}</p>}
    </div>
  );
}
