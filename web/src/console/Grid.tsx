// The result as a table. Only the visible rows and columns are in the document.
import * as virtual from "@tanstack/virtual-core";
import { useId, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { familyOf, formatNumber, formatValue } from "../shared/format";
import type { Result } from "./results";
import { nextOrder, type Order, sorted } from "./sorting";
import { Placeholder } from "./widgets";

const ROW_HEIGHT = 28;
const HEADER_HEIGHT = 44;
const CHARACTER_WIDTH = 7.6;
const CELL_PADDING = 26;
const MAX_CHARACTERS = 48;
const MAX_CELL_TEXT = 300;
const SAMPLED_ROWS = 200;

/** Return the width of each column, from its name and from rows throughout the result. */
function widthsOf({ columns, rows }: Result): number[] {
  const step = Math.ceil(rows.length / SAMPLED_ROWS);
  const sample = rows.filter((_, index) => index % step === 0 || index === rows.length - 1);
  return columns.map(({ name, type }, index) => {
    const lengths = sample.map((row) => formatValue(row[index] ?? null).length);
    const longest = Math.max(6, name.length + 2, Math.min(type.length, 14), ...lengths);
    return Math.ceil(Math.min(longest, MAX_CHARACTERS) * CHARACTER_WIDTH + CELL_PADDING);
  });
}

/** Track which items along one axis are visible. `start` is the size of the sticky header. */
function useAxis(
  scroller: { current: HTMLDivElement | null },
  horizontal: boolean,
  count: number,
  start: number,
  estimateSize: (index: number) => number,
) {
  const [, redraw] = useState(0);
  const [axis] = useState(
    () =>
      new virtual.Virtualizer<HTMLDivElement, Element>({
        count,
        horizontal,
        estimateSize,
        overscan: horizontal ? 2 : 8,
        paddingStart: start,
        scrollPaddingStart: start,
        getScrollElement: () => scroller.current,
        observeElementRect: virtual.observeElementRect,
        observeElementOffset: virtual.observeElementOffset,
        scrollToFn: virtual.elementScroll,
        onChange: () => redraw((count) => count + 1),
      }),
  );
  useLayoutEffect(() => axis._didMount(), []);
  useLayoutEffect(() => axis._willUpdate());
  return axis;
}

export function Grid({ result }: { result: Result }) {
  const { columns } = result;
  const id = useId();
  const [order, setOrder] = useState<Order | null>(null);
  const rows = useMemo(() => (order ? sorted(result, order) : result.rows), [result, order]);
  const scroller = useRef<HTMLDivElement>(null);
  const [active, setActive] = useState<{ row: number; column: number } | null>(null);
  const widths = useMemo(() => widthsOf(result), [result]);
  const families = useMemo(() => columns.map(({ type }) => familyOf(type)), [result]);
  const gutter = Math.ceil(formatNumber(rows.length).length * CHARACTER_WIDTH + CELL_PADDING);
  const down = useAxis(scroller, false, rows.length, HEADER_HEIGHT, () => ROW_HEIGHT);
  const across = useAxis(scroller, true, columns.length, gutter, (index) => widths[index]!);
  const [visibleRows, visibleColumns] = [down.getVirtualItems(), across.getVirtualItems()];
  const activeText = active && formatValue(rows[active.row]![active.column] ?? null);

  function onKeyDown(event: KeyboardEvent) {
    const { row, column } = active ?? { row: 0, column: 0 };
    const isCommand = event.ctrlKey || event.metaKey;
    if (isCommand && event.key === "c" && activeText !== null && getSelection()?.isCollapsed) {
      void navigator.clipboard?.writeText(activeText);
    }
    if (event.key === "s" && !isCommand && !event.altKey) setOrder(nextOrder(order, column));
    const page = Math.floor((scroller.current!.clientHeight - HEADER_HEIGHT) / ROW_HEIGHT);
    const targets: Record<string, [number, number]> = {
      ArrowUp: [row - 1, column],
      ArrowDown: [row + 1, column],
      ArrowLeft: [row, column - 1],
      ArrowRight: [row, column + 1],
      PageUp: [row - page, column],
      PageDown: [row + page, column],
      Home: [isCommand ? 0 : row, 0],
      End: [isCommand ? Infinity : row, Infinity],
    };
    const target = targets[event.key];
    if (!target || !rows.length || event.altKey) return;
    event.preventDefault();
    const within = (index: number, count: number) => Math.max(0, Math.min(index, count - 1));
    const next = { row: within(target[0], rows.length), column: within(target[1], columns.length) };
    setActive(next);
    down.scrollToIndex(next.row);
    across.scrollToIndex(next.column);
  }

  function onFocus() {
    if (active || !rows.length || !scroller.current!.matches(":focus-visible")) return;
    setActive({ row: down.range?.startIndex ?? 0, column: across.range?.startIndex ?? 0 });
  }

  const box = ({ start, size }: virtual.VirtualItem) => ({ left: `${start}px`, width: `${size}px` });
  const gutterStyle = { width: `${gutter}px` };
  return (
    <>
      <div
        class={rows.length ? "grid" : "grid empty"}
        ref={scroller}
        role="grid"
        tabIndex={0}
        aria-label="Rows of the result"
        aria-readonly="true"
        aria-rowcount={rows.length + 1}
        aria-colcount={columns.length}
        aria-activedescendant={active ? `${id}-${active.row}-${active.column}` : undefined}
        onKeyDown={onKeyDown}
        onFocus={onFocus}
      >
        <div
          class="canvas"
          role="rowgroup"
          style={{ width: `${across.getTotalSize()}px`, height: `${down.getTotalSize()}px` }}
        >
          <div class="head" role="row" aria-rowindex={1} style={{ height: `${HEADER_HEIGHT}px` }}>
            <div class="gutter" aria-hidden="true" style={gutterStyle} />
            {visibleColumns.map((item) => {
              const { name, type } = columns[item.index]!;
              return (
                <div
                  key={item.index}
                  class={`cell ${families[item.index]}`}
                  role="columnheader"
                  aria-colindex={item.index + 1}
                  aria-sort={order?.column === item.index ? order.direction : undefined}
                  title={`Sort by ${name} (${type})`}
                  style={box(item)}
                  onClick={() => setOrder(nextOrder(order, item.index))}
                >
                  <b>{name}</b>
                  <small>{type}</small>
                </div>
              );
            })}
          </div>
          {visibleRows.map(({ index: row, start }) => (
            <div
              key={row}
              class="row"
              role="row"
              aria-rowindex={row + 2}
              style={{ top: `${start}px`, height: `${ROW_HEIGHT}px` }}
            >
              <div class="gutter" aria-hidden="true" style={gutterStyle}>
                {formatNumber(row + 1)}
              </div>
              {visibleColumns.map((item) => {
                const column = item.index;
                const value = rows[row]![column] ?? null;
                return (
                  <div
                    key={column}
                    id={`${id}-${row}-${column}`}
                    class={`cell ${families[column]} ${value === null ? "null" : ""}`}
                    role="gridcell"
                    aria-colindex={column + 1}
                    aria-selected={active?.row === row && active.column === column}
                    style={box(item)}
                    onClick={() => setActive({ row, column })}
                  >
                    {formatValue(value).slice(0, MAX_CELL_TEXT).replaceAll("\n", "↵")}
                  </div>
                );
              })}
            </div>
          ))}
        </div>
      </div>
      {!rows.length && <Placeholder icon="table" title="The query returned no rows" />}
      {active && (
        <div class="inspector" role="group" aria-label="Selected value">
          <b>{columns[active.column]!.name}</b>
          <pre tabIndex={0}>{activeText}</pre>
        </div>
      )}
    </>
  );
}
