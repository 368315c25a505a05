// A histogram with a brush. All bars form one SVG path, so a brush step changes few DOM nodes.
import { useMemo, useRef } from "preact/hooks";
import { formatCompact } from "../shared/format";
import { Card } from "./Card";
import { type Brushable, DIMENSIONS, type Range } from "./dimensions";

interface Props {
  name: Brushable;
  counts: Map<number, number> | undefined;
  brush: Range | undefined;
  onBrush(brush: Range | undefined): void;
  /** The user is probably about to brush this histogram. */
  onApproach(): void;
}

const GRIP_PIXELS = 8;
const HOVER_MS = 80;
const KEY_STEPS: Record<string, number> = {
  ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -7, PageUp: 7, Home: -Infinity, End: Infinity,
};

const clamp = (value: number, low: number, high: number) => Math.max(low, Math.min(high, value));
const between = (one: number, other: number): Range => [Math.min(one, other), Math.max(one, other)];

/** Return a round number that is at least `value`, and whose half is a whole number. */
function axisTop(value: number): number {
  const power = 10 ** Math.floor(Math.log10(Math.max(value / 2, 1)));
  const halves = [1, 1.5, 2, 2.5, 3, 4, 5, 6, 8, 10].map((factor) => factor * power);
  return 2 * halves.find((half) => Number.isInteger(half) && 2 * half >= value)!;
}

export function Histogram({ name, counts, brush, onBrush, onApproach }: Props) {
  const dimension = DIMENSIONS[name];
  const known = [...dimension.extent, ...(brush ?? []), ...(counts?.keys() ?? [])];
  const [low, high] = [Math.min(...known), Math.max(...known)];
  const bins = high - low + 1;
  const top = axisTop(Math.max(0, ...(counts?.values() ?? [])));
  const [first, last] = brush ?? [low, high];
  const percent = (width: number) => `${(100 * width) / bins}%`;

  const ticks = useMemo(
    () =>
      Array.from({ length: bins }, (_, index) => {
        const label = dimension.tick(low + index);
        return label && <span style={{ left: percent(index) }}>{label}</span>;
      }).filter(Boolean),
    [dimension, low, bins],
  );

  let [inside, outside] = ["", ""];
  for (const [bin, flights] of counts ?? []) {
    const bar = `M${bin - low}.1 1000h.8v-${Math.ceil((1000 * flights) / top)}h-.8z`;
    if (bin >= first && bin <= last) inside += bar;
    else outside += bar;
  }

  const hover = useRef(0);
  const drag = useRef<{ box: DOMRect; rangeAt(bin: number): Range; clearsOnRelease: boolean } | null>(null);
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
    onApproach();
  }

  function continueDrag(event: PointerEvent) {
    if (!drag.current) return;
    const range = drag.current.rangeAt(binAt(event.clientX, drag.current.box));
    if (brush && range[0] === first && range[1] === last) return;
    drag.current.clearsOnRelease = false;
    onBrush(range);
  }

  /** A click selects one bin. A click inside the brush clears the brush. */
  function endDrag(event: PointerEvent) {
    continueDrag(event);
    if (drag.current?.clearsOnRelease) onBrush(undefined);
  }

  function handle(side: "start" | "end") {
    const bin = side === "start" ? first : last;
    const [min, max] = side === "start" ? [low, last] : [first, high];
    function onKeyDown(event: KeyboardEvent) {
      if (event.key === "Escape") onBrush(undefined);
      const step = KEY_STEPS[event.key];
      if (step === undefined) return;
      event.preventDefault();
      onBrush(between(side === "start" ? last : first, clamp(bin + step, min, max)));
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
    <Card name={name} title={dimension.title} selected={brush && dimension.describe(brush)} onClear={() => onBrush(undefined)}>
      <div class="histogram">
        <div class="y-axis" aria-hidden="true">
          {[top, top / 2, 0].map((value) => <span>{counts?.size ? formatCompact(value) : ""}</span>)}
        </div>
        <div
          class="plot"
          onPointerEnter={() => (hover.current = setTimeout(onApproach, HOVER_MS))}
          onPointerLeave={() => clearTimeout(hover.current)}
          onPointerDown={startDrag}
          onPointerMove={continueDrag}
          onPointerUp={endDrag}
          onLostPointerCapture={() => (drag.current = null)}
        >
          <svg viewBox={`0 0 ${bins} 1000`} preserveAspectRatio="none" aria-hidden="true">
            <path class="outside" d={outside} />
            <path class="inside" d={inside} />
          </svg>
          {counts?.size === 0 && <p class="empty">No flights</p>}
          <div class={brush ? "brush active" : "brush"} style={{ left: percent(first - low), width: percent(last - first + 1) }}>
            {handle("start")}
            {handle("end")}
          </div>
        </div>
        <div class="x-axis" aria-hidden="true">{ticks}</div>
      </div>
    </Card>
  );
}
