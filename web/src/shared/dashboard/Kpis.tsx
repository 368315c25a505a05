import type { ComponentChildren } from "preact";

export interface Kpi {
  title: string;
  /** It is undefined while it loads. */
  value: ComponentChildren;
  /** The CSS classes of the card. */
  name?: string;
  actions?: ComponentChildren;
}

/** A row of totals. */
export function Kpis({ items }: { items: Kpi[] }) {
  return (
    <dl class="kpis">
      {items.map(({ title, value, name = "", actions }) => (
        <div class={`card ${name}`}>
          <dt><span title={title}>{title}</span>{actions}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}
