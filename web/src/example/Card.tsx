import type { ComponentChildren } from "preact";

interface Props {
  name: string;
  title: string;
  /** A description of the chart's selection, if it has one. */
  selected: string | undefined;
  onClear(): void;
  children: ComponentChildren;
}

/** The frame of a chart, with a button that clears the chart's selection. */
export function Card({ name, title, selected, onClear, children }: Props) {
  return (
    <section class={`card ${name}`} aria-label={title}>
      <header>
        <h2>{title}</h2>
        {selected && (
          <button class="chip" aria-label={`Clear ${selected}`} onClick={onClear}>
            {selected} <span aria-hidden="true">×</span>
          </button>
        )}
      </header>
      {children}
    </section>
  );
}
