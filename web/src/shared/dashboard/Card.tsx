import type { ComponentChildren } from "preact";

interface Props {
  /** The CSS classes of the card. They must not come from the data. */
  name: string;
  title: string;
  /** The tooltip of the title. */
  description?: string;
  /** A description of the chart's selection, if it has one. */
  selected: string | undefined;
  onClear(): void;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

/** The frame of a chart, with a button that clears the chart's selection. */
export function Card({ name, title, description, selected, onClear, actions, children }: Props) {
  return (
    <section class={`card ${name}`} aria-label={title}>
      <header>
        <h2 title={description}>{title}</h2>
        {selected && (
          <button class="chip" aria-label={`Clear ${selected}`} title={selected} onClick={onClear}>
            <span>{selected}</span> <span aria-hidden="true">×</span>
          </button>
        )}
        {actions}
      </header>
      {children}
    </section>
  );
}
