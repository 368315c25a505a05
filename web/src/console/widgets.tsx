// Small components that several parts of the console use.
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { load, save } from "./storage";

const ICONS = {
  alert: "M12 4l9 16H3zM12 10v4M12 17v.1",
  chart: "M4 4v16h16M9 16v-5M13.5 16V7M18 16v-3",
  chevron: "M9 6l6 6-6 6",
  clock: "M12 3a9 9 0 100 18 9 9 0 000-18zM12 7v5l3 2",
  close: "M7 7l10 10M17 7L7 17",
  download: "M12 4v11M7 11l5 5 5-5M5 20h14",
  exit: "M10 4H5v16h5M15 8l4 4-4 4M19 12H9",
  link: "M10 14l4-4M11 7l1.5-1.5a4.2 4.2 0 016 6L17 13M13 17l-1.5 1.5a4.2 4.2 0 01-6-6L7 11",
  logo: "M7 7l5 5-5 5M13 7l5 5-5 5",
  menu: "M4 7h16M4 12h16M4 17h16",
  play: "M7 5l12 7-12 7z",
  plus: "M12 5v14M5 12h14",
  search: "M11 4a7 7 0 100 14 7 7 0 000-14zM16 16l4 4",
  stop: "M6 6h12v12H6z",
  table: "M4 5h16v14H4zM4 10h16M10 10v9",
  theme: "M20 14.5A8.5 8.5 0 019.5 4 8.5 8.5 0 1020 14.5z",
  view: "M2 12q10-14 20 0-10 14-20 0zM12 9.5a2.5 2.5 0 100 5 2.5 2.5 0 000-5z",
};
export type IconName = keyof typeof ICONS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class={`icon icon-${name}`} viewBox="0 0 24 24" aria-hidden="true">
      <path d={ICONS[name]} />
    </svg>
  );
}

export const Spinner = () => <span class="spinner" aria-hidden="true" />;

export function Brand() {
  return (
    <h1 class="brand">
      <Icon name="logo" />
      accel-dask
    </h1>
  );
}

export function IconButton(props: { icon: IconName; label: string; onClick(): void }) {
  const { icon, label, onClick } = props;
  return (
    <button type="button" class="icon-button" aria-label={label} title={label} onClick={onClick}>
      <Icon name={icon} />
    </button>
  );
}

export function applySavedTheme(): void {
  const theme = load<string>("localStorage", "theme");
  if (theme) document.documentElement.dataset.theme = theme;
}

export function ThemeButton() {
  const toggle = () => {
    const root = document.documentElement;
    root.dataset.theme = getComputedStyle(root).colorScheme === "dark" ? "light" : "dark";
    save("localStorage", "theme", root.dataset.theme);
  };
  return <IconButton icon="theme" label="Switch between light and dark" onClick={toggle} />;
}

/** A row of buttons, of which exactly one is pressed. */
export function Choice<T extends string>(props: {
  label: string;
  options: readonly T[];
  value: T;
  onChange: NoInfer<(value: T) => void>;
}) {
  return (
    <div class="choice" role="group" aria-label={props.label}>
      {props.options.map((one) => (
        <button type="button" aria-pressed={one === props.value} onClick={() => props.onChange(one)}>
          {one}
        </button>
      ))}
    </div>
  );
}

/** A button that opens a list of other buttons. */
export function Menu(props: { icon: IconName; label: string; children: ComponentChildren }) {
  const details = useRef<HTMLDetailsElement>(null);
  const close = () => {
    details.current!.open = false;
    details.current!.querySelector("summary")!.focus();
  };
  useEffect(() => {
    const closeIfOutside = ({ target }: Event) => {
      if (details.current?.contains(target as Node) === false) details.current.open = false;
    };
    const events = ["pointerdown", "focusin"];
    events.forEach((name) => document.addEventListener(name, closeIfOutside));
    return () => events.forEach((name) => document.removeEventListener(name, closeIfOutside));
  }, []);
  return (
    <details class="menu" ref={details} onKeyDown={(event) => event.key === "Escape" && close()}>
      <summary class="button">
        <Icon name={props.icon} />
        {props.label}
      </summary>
      <div onClick={close}>{props.children}</div>
    </details>
  );
}

/** A message that fills a panel without content. */
export function Placeholder(props: { icon?: IconName; title: string; children?: ComponentChildren }) {
  return (
    <div class="placeholder">
      {props.icon ? <Icon name={props.icon} /> : <Spinner />}
      <h2>{props.title}</h2>
      {props.children}
    </div>
  );
}

/** Return the current time, and render the component again at every interval. */
export function useNow(intervalMs: number): number {
  const [, tick] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => tick((count) => count + 1), intervalMs);
    return () => clearInterval(timer);
  }, [intervalMs]);
  return Date.now();
}
