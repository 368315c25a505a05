// A histogram with a brush. All bars form one SVG path, so a brush step changes few DOM nodes.
import { useMemo, useRef, useState } from "preact/hooks";
import { formatAxis, formatNumber } from "../format";

/** The first and the last bin of a range. Bins are consecutive integers. */
export type Range = readonly [first: number, last: number];

export interface Dimension {
  title: string;
  /** The bins that the axis always shows. The axis grows if the data has other bins. */
  extent: Range;
  describe(range: Range): string;
  /** Return the label at the start of a bin, or null if the axis has no tick there. */
  tick(bin: number): string | null;
  /** Whether each bin is a single value. Its label is then below its middle. */
  isDiscrete?: boolean;
}

interface Props {
  dimension: Dimension;
  /** The finite value of each bin that has one. */
  values: Map<number, number> | undefined;
  brush: Range | undefined;
  /** `isFinal` is false during a drag. The drag's last range is then reported again. */
  onBrush(brush: Range | undefined, isFinal: boolean): void;
  /** The user is probably about to brush this histogram. */
  onApproach?(): void;
  /** The message for a histogram without bars. */
  empty: string;
  format?(value: number): string;
}

interface Drag {
  box: DOMRect;
  rangeAt(bin: number): Range;
  clearsOnRelease: boolean;
  /** The last range that this drag has reported. */
  range?: Range;
}

const GRIP_PIXELS = 8;
const HOVER_MS = 80;
const KEY_STEPS: Record<string, number> = {
  ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -7, PageUp: 7, Home: -Infinity, End: Infinity,
};

const clamp = (value: number, low: number, high: number) => Math.max(low, Math.min(high, value));
const between = (one: number, other: number): Range => [Math.min(one, other), Math.max(one, other)];

/** Return the values of the axis's three lines, from the top. They are round, and one of them is 0. */
function axisLines(values: number[]): [top: number, middle: number, bottom: number] {
  const [min, max] = [Math.min(0, ...values), Math.max(0, ...values)];
  const needed = (min < 0 && max > 0 ? Math.max(max, -min) : (max - min) / 2) || 1;
  const power = 10 ** Math.floor(Math.log10(needed));
  const areWhole = values.every(Number.isInteger);
  const steps = [1, 1.5, 2, 2.5, 3, 4, 5, 6, 8, 10].map((factor) => factor * power);
  const step = steps.find((one) => one >= needed && (!areWhole || Number.isInteger(one))) ?? needed;
  return min === 0 ? [2 * step, step, 0] : max === 0 ? [0, -step, -2 * step] : [step, 0, -step];
}

export function Histogram({ dimension, values, brush, onBrush, onApproach, empty, format = formatNumber }: Props) {
  const known = [...dimension.extent, ...(brush ?? []), ...(values?.keys() ?? [])];
  const [low, high] = [Math.min(...known), Math.max(...known)];
  const bins = high - low + 1;
  const lines = axisLines([...(values?.values() ?? [])]);
  const scaled = (value: number) => Math.sign(value) * Math.ceil(1000 * (Math.abs(value) / (lines[0] - lines[2])));
  const [first, last] = brush ?? [low, high];
  const percent = (width: number) => `${(100 * width) / bins}%`;

  const ticks = useMemo(
    () =>
      Array.from({ length: bins }, (_, index) => {
        const label = dimension.tick(low + index);
        return label && <span style={{ left: percent(dimension.isDiscrete ? index + 0.5 : index) }}>{label}</span>;
      }).filter(Boolean),
    [dimension, low, bins],
  );

  let [inside, outside] = ["", ""];
  for (const [bin, value] of values ?? []) {
    const bar = `M${bin - low}.1 ${scaled(lines[0])}h.8v${-scaled(value)}h-.8z`;
    if (bin >= first && bin <= last) inside += bar;
    else outside += bar;
  }

  const hover = useRef(0);
  const [pointed, setPointed] = useState<number>();
  const drag = useRef<Drag | null>(null);
  const binAt = (x: number, box: DOMRect) => clamp(low + Math.floor(((x - box.left) / box.width) * bins), low, high);

  function startDrag(event: PointerEvent) {
    if (event.button !== 0) return;
    const plot = event.currentTarget as HTMLElement;
    const box = plot.getBoundingClientRect();
    const start = binAt(event.clientX, box);
    const isNear = (edge: number) => Math.abs(box.left + ((edge - low) / bins) * box.width - event.clientX) < GRIP_PIXELS;
    const anchor = !brush ? start : isNear(last + 1) ? first : isNear(first) ? last : start < first || start > last ? start : null;
    const rangeAt = (bin: number): Range => {
      if (anchor !== null) return between(anchor, bin);
      const shift = clamp(bin - start, low - first, high - last);
      return [first + shift, last + shift];
    };
    drag.current = { box, rangeAt, clearsOnRelease: anchor === null };
    plot.setPointerCapture(event.pointerId);
    setPointed(undefined);
    onApproach?.();
  }

  function move(event: PointerEvent) {
    if (!drag.current) return setPointed(binAt(event.clientX, (event.currentTarget as HTMLElement).getBoundingClientRect()));
    const range = drag.current.rangeAt(binAt(event.clientX, drag.current.box));
    if (brush && range[0] === first && range[1] === last) return;
    drag.current.range = range;
    onBrush(range, false);
  }

  /** A click selects one bin. A click inside the brush clears the brush. */
  function endDrag(event: PointerEvent) {
    if (!drag.current) return;
    const isReleased = event.type === "pointerup";
    if (isReleased) move(event);
    const { range, clearsOnRelease } = drag.current;
    drag.current = null;
    if (range || (isReleased && clearsOnRelease)) onBrush(range, true);
  }

  function leave() {
    clearTimeout(hover.current);
    setPointed(undefined);
  }

  function handle(side: "start" | "end") {
    const bin = side === "start" ? first : last;
    const [min, max] = side === "start" ? [low, last] : [first, high];
    function onKeyDown(event: KeyboardEvent) {
      if (event.key === "Escape") onBrush(undefined, true);
      const step = KEY_STEPS[event.key];
      if (step === undefined) return;
      event.preventDefault();
      onBrush(between(side === "start" ? last : first, clamp(bin + step, min, max)), true);
    }
    return (
      <div
        class={`handle ${side}`}
        role="slider"
        tabIndex={0}
        aria-label={`${dimension.title}: ${side} of the range`}
        aria-valuemin={min}
        aria-valuemax={max}
        aria-valuenow={bin}
        aria-valuetext={dimension.describe([bin, bin])}
        onFocus={onApproach}
        onKeyDown={onKeyDown}
      />
    );
  }

  return (
    <div class="histogram">
      <div class="y-axis" aria-hidden="true">
        {lines.map((value) => <span>{values?.size ? formatAxis(value) : ""}</span>)}
      </div>
      <div
        class="bars"
        onPointerEnter={() => (hover.current = setTimeout(() => onApproach?.(), HOVER_MS))}
        onPointerLeave={leave}
        onPointerDown={startDrag}
        onPointerMove={move}
        onPointerUp={endDrag}
        onLostPointerCapture={endDrag}
      >
        <svg viewBox={`0 0 ${bins} 1000`} preserveAspectRatio="none" aria-hidden="true">
          <path class="outside" d={outside} />
          <path class="inside" d={inside} />
        </svg>
        {values?.size === 0 && <p class="empty">{empty}</p>}
        <div class={brush ? "brush active" : "brush"} style={{ left: percent(first - low), width: percent(last - first + 1) }}>
          {handle("start")}
          {handle("end")}
        </div>
        {pointed !== undefined && values?.has(pointed) && (
          <>
            <div class="pointed" style={{ left: percent(pointed - low), width: percent(1) }} />
            <p class="readout" style={{ "--at": percent(pointed - low + 0.5) }}>
              {dimension.describe([pointed, pointed])} <b>{format(values.get(pointed)!)}</b>
            </p>
          </>
        )}
      </div>
      <div class="x-axis" aria-hidden="true">{ticks}</div>
    </div>
  );
}
