// Draws a chart. This module is large, so the console loads it when it is first needed.
import * as Plot from "@observablehq/plot";
import { familyOf } from "../shared/format";
import type { Column } from "../shared/types";
import type { ChartData, ChartSpec, Point } from "./chart-data";

const CHARACTER_WIDTH = 7.2;
const MIN_BAR_HEIGHT = 20;
const MAX_BAR_HEIGHT = 44;

const shortened = (text: string, length: number) =>
  text.length > length ? `${text.slice(0, length - 1)}…` : text;

export function draw(
  { points, categories }: ChartData,
  spec: ChartSpec,
  columns: Column[],
  width: number,
  height: number,
): Element {
  const [xColumn, yColumn] = [columns[spec.x]!, columns[spec.y]!];
  const color = { value: "color", scale: null };
  const common = { title: "title", tip: true } as const;
  const finite = points.filter(({ y }) => Number.isFinite(y));
  const largest = Math.max(...finite.map(({ y }) => Math.abs(y)));
  const values: Plot.ScaleOptions = {
    type: "linear",
    label: yColumn.name,
    grid: true,
    nice: true,
    tickFormat: largest >= 100_000 ? "~s" : undefined,
  };
  const frame = { width, height, marginTop: 28, marginRight: 24, marginBottom: 42, marginLeft: 48 };
  let options: Plot.PlotOptions;

  if (categories && spec.kind === "Bar" && familyOf(xColumn.type) !== "number") {
    // Horizontal bars leave room for long labels.
    const longest = Math.max(...categories.map(({ length }) => length));
    const length = Math.min(longest, Math.floor(width / 3 / CHARACTER_WIDTH));
    const margins = frame.marginTop + frame.marginBottom;
    const fitting = (height - margins) / categories.length;
    const barHeight = Math.max(MIN_BAR_HEIGHT, Math.min(fitting, MAX_BAR_HEIGHT));
    const tickFormat = (text: string) => shortened(text, length);
    options = {
      height: margins + barHeight * categories.length,
      marginTop: 8,
      marginLeft: length * CHARACTER_WIDTH + 24,
      x: { ...values, ticks: width / 110 },
      y: { type: "band", domain: categories, label: null, tickSize: 0, tickFormat, padding: 0.25 },
      marks: [Plot.barX(finite, { y: "x", x: "y", fill: color, ...common }), Plot.ruleX([0])],
    };
  } else {
    let x: Plot.ScaleOptions = { label: xColumn.name, ticks: width / 110 };
    if (categories) {
      const length = Math.min(Math.max(...categories.map(({ length }) => length)), 14);
      const step = Math.ceil((categories.length * (length + 2) * CHARACTER_WIDTH) / (width - 80));
      x = {
        label: xColumn.name,
        type: spec.kind === "Bar" ? "band" : "point",
        domain: categories,
        ticks: categories.filter((_, index) => index % step === 0),
        tickFormat: (text: string) => shortened(text, length),
      };
    }
    const xy = { x: "x", y: "y" };
    const position = ({ x }: Point) => (categories ? categories.indexOf(x as string) : Number(x));
    const ordered = points
      .filter((point) => Number.isFinite(position(point)))
      .sort((a, b) => position(a) - position(b));
    const marks = {
      Bar: () => [Plot.barY(finite, { ...xy, fill: color, ...common }), Plot.ruleY([0])],
      Line: () => [
        Plot.line(ordered, { ...xy, z: "series", stroke: color, strokeWidth: 1.8, ...common }),
        ordered.length <= 60 ? Plot.dot(ordered, { ...xy, fill: color, r: 2.5 }) : null,
      ],
      Scatter: () => [Plot.dot(ordered, { ...xy, fill: color, fillOpacity: 0.65, ...common })],
    };
    options = { x, y: { ...values, ticks: height / 60 }, marks: marks[spec.kind]() };
  }

  const chart = Plot.plot({ ...frame, ...options });
  // The Content Security Policy forbids inline style sheets. console.css has the same rules.
  chart.querySelector("style")?.remove();
  chart.setAttribute("role", "img");
  chart.setAttribute("aria-label", `${spec.kind} chart of ${yColumn.name} by ${xColumn.name}`);
  return chart;
}
