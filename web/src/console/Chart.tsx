// The result as a chart, with controls that select the chart's type and columns.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { familyOf, formatCount } from "../shared/format";
import { chartData, type ChartSpec, defaultSpec, KINDS, NO_COLUMN } from "./chart-data";
import type { Result } from "./results";
import { Choice, Placeholder } from "./widgets";

export function Chart({ result }: { result: Result }) {
  const [spec, setSpec] = useState(() => defaultSpec(result));
  if (spec && result.rows.length) return <ChartView {...{ result, spec, setSpec }} />;
  return (
    <Placeholder icon="chart" title="Nothing to draw">
      <p>A chart needs at least one row and one numeric column.</p>
    </Placeholder>
  );
}

function ChartView(props: { result: Result; spec: ChartSpec; setSpec(spec: ChartSpec): void }) {
  const { result, spec, setSpec } = props;
  const { columns, rows } = result;
  const data = useMemo(() => chartData(result, spec), [result, spec]);
  const canvas = useRef<HTMLDivElement>(null);
  const [hasFailed, setFailed] = useState(false);

  useEffect(() => {
    const parent = canvas.current!;
    let isCurrent = true;
    const observer = new ResizeObserver(async () => {
      try {
        const { draw } = await import("./plot");
        const { clientWidth, clientHeight } = parent;
        if (!isCurrent || !clientWidth) return;
        parent.replaceChildren(draw(data, spec, columns, clientWidth, clientHeight));
        setFailed(false);
      } catch (error) {
        console.error(error);
        parent.replaceChildren();
        setFailed(true);
      }
    });
    observer.observe(parent);
    return () => {
      isCurrent = false;
      observer.disconnect();
    };
  }, [data]);

  const select = (label: string, channel: "x" | "y" | "color") => (
    <label>
      {label}
      <select
        aria-label={label}
        value={spec[channel]}
        onChange={(event) => setSpec({ ...spec, [channel]: Number(event.currentTarget.value) })}
      >
        {channel === "color" && <option value={NO_COLUMN}>None</option>}
        {columns.map(
          ({ name, type }, index) =>
            (channel !== "y" || familyOf(type) === "number") && <option value={index}>{name}</option>,
        )}
      </select>
    </label>
  );

  return (
    <div class="chart">
      <div class="controls">
        <Choice
          label="Chart type"
          options={KINDS}
          value={spec.kind}
          onChange={(kind) => setSpec({ ...spec, kind })}
        />
        {select("Value", "y")}
        {select("By", "x")}
        {select("Color", "color")}
      </div>
      {data.points.length < rows.length && (
        <p class="notice warning">
          The chart shows only the first {formatCount(data.points.length, "row")}. Aggregate or
          filter in SQL to see all the data.
        </p>
      )}
      {data.omitted > 0 && (
        <p class="notice warning">
          The chart omits {formatCount(data.omitted, "row")} with a missing or infinite value.
        </p>
      )}
      {hasFailed && (
        <p class="notice danger" role="alert">
          The chart could not be drawn. Reload the page, and try again.
        </p>
      )}
      {data.legend.length > 0 && (
        <ul class="legend" aria-label="Legend">
          {data.legend.map(({ label, color }) => (
            <li>
              <i style={{ background: color }} />
              {label.slice(0, 60)}
            </li>
          ))}
        </ul>
      )}
      <div class="plot" ref={canvas} />
    </div>
  );
}
