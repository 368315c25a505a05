import { useEffect, useMemo, useState } from "preact/hooks";
import { Client } from "../shared/client";
import { Card } from "../shared/dashboard/Card";
import { Histogram, type Range } from "../shared/dashboard/Histogram";
import { Kpis } from "../shared/dashboard/Kpis";
import { Ranking } from "../shared/dashboard/Ranking";
import { formatCompact, formatDuration, formatNumber, formatTime } from "../shared/format";
import type { DatasetVersion, Problem } from "../shared/types";
import { type Config, Tokens } from "./backend";
import { indexCubes, type Ranked, type Selection, tilesFor, type Totals, type View } from "./cubes";
import { BRUSHABLE, type Brushable, DIMENSIONS } from "./dimensions";
import { follow } from "./live";

const ratio = (part: number, whole: number, unit: string) => (whole ? (part / whole).toFixed(1) + unit : "–");

const KPIS: [title: string, format: (totals: Totals) => string][] = [
  ["Flights", (t) => formatNumber(t.flights)],
  ["Departed on time", (t) => ratio(100 * t.onTime, t.departed, "%")],
  ["Average delay", (t) => ratio(t.delayMinutes, t.departed, " min")],
  ["Canceled", (t) => formatNumber(t.flights - t.departed)],
  ["Scheduled miles", (t) => formatCompact(t.miles)],
];

/** The latest results, with the request that produced them. */
interface Loaded {
  viewFor(brush: Range | undefined): View;
  datasets: DatasetVersion[];
  request: string;
  brushed: Brushable;
  latencyMs: number;
}

/** The dashboard of one airline. */
export function Dashboard({ config, carrier }: { config: Config; carrier: string }) {
  const tokens = useMemo(() => new Tokens(carrier), [carrier]);
  const client = useMemo(() => new Client(config.gateway, () => tokens.get()), [config, tokens]);
  const [selection, setSelection] = useState<Selection>({});
  const [brushed, setBrushed] = useState<Brushable>("day");
  const [loaded, setLoaded] = useState<Loaded>();
  const [problem, setProblem] = useState<Problem>();
  const [attempt, setAttempt] = useState(0);
  const airports = useAirports(client, config, loaded !== undefined);

  // One batch provides all numbers, and a subscription keeps them current. A new request aborts the
  // previous one, which cancels its queries and ensures that results never appear out of order.
  const requestFor = (name: Brushable) => JSON.stringify(tilesFor(config.statements, selection, name));
  const request = requestFor(brushed);
  useEffect(() => {
    const controller = new AbortController();
    const started = performance.now();
    let latencyMs: number | undefined;
    follow(client, JSON.parse(request), controller.signal, {
      onResults({ rows, datasets }) {
        latencyMs ??= performance.now() - started;
        setLoaded({ viewFor: indexCubes(rows, brushed), datasets, request, brushed, latencyMs });
        setProblem(undefined);
      },
      onProblem: setProblem,
      onRejectedToken: () => tokens.discard(),
    });
    return () => controller.abort();
  }, [client, request, attempt]);

  // While another histogram's cubes load, the previous ones remain correct until a filter changes.
  const isCurrent = loaded?.request === (loaded && loaded.brushed !== brushed ? requestFor(loaded.brushed) : request);
  const view = loaded?.viewFor(selection[loaded.brushed]);
  const select = (change: Selection) => setSelection((current) => ({ ...current, ...change }));
  const hasFilters = Object.values(selection).some(Boolean);
  const state = !loaded ? "loading" : isCurrent ? "current" : "outdated";

  const ranking = (name: Ranked, title: string, limit: number) => (
    <Card name={name} title={title} selected={selection[name]} onClear={() => select({ [name]: undefined })}>
      <Ranking
        limit={limit}
        values={view?.[name]}
        names={airports}
        empty="No flights"
        selected={selection[name] ? [selection[name]] : []}
        onToggle={(airport) => select({ [name]: airport === selection[name] ? undefined : airport })}
      />
    </Card>
  );

  function histogram(name: Brushable) {
    const [dimension, brush] = [DIMENSIONS[name], selection[name]];
    function onBrush(range?: Range) {
      setBrushed(name);
      select({ [name]: range });
    }
    return (
      <Card name={name} title={dimension.title} selected={brush && dimension.describe(brush)} onClear={() => onBrush()}>
        <Histogram {...{ dimension, brush, onBrush }} values={view?.[name]} empty="No flights" onApproach={() => setBrushed(name)} />
      </Card>
    );
  }

  return (
    <main class={`dashboard ${state} ${problem ? "failed" : ""}`} aria-busy={!problem && loaded?.request !== request}>
      <div class="heading">
        <div>
          <h1>{config.airlines[carrier]}</h1>
          <p>
            {isCurrent && view?.totals.flights === 0
              ? "No flights match these filters."
              : "Departures from New York City. Drag across a chart or click an airport to filter."}
            {hasFilters && <button class="link" onClick={() => setSelection({})}>Clear filters</button>}
          </p>
        </div>
        <Status loaded={loaded} problem={problem} />
      </div>
      {problem && <Failure problem={problem} onRetry={() => setAttempt(attempt + 1)} />}
      <Kpis items={KPIS.map(([title, format]) => ({ title, value: view && format(view.totals) }))} />
      <div class="charts">
        {BRUSHABLE.map(histogram)}
        <div class="rankings">
          {ranking("origin", "Origins", 3)}
          {ranking("dest", "Top destinations", 9)}
        </div>
      </div>
    </main>
  );
}

/** Load the airports' names with a single query, once the gateway is known to be reachable. */
function useAirports(client: Client, config: Config, isReachable: boolean): Map<string, string> {
  const [names, setNames] = useState(new Map<string, string>());
  useEffect(() => {
    if (!isReachable) return;
    const controller = new AbortController();
    client.query({ sql: config.statements.airports }, controller.signal).then(
      ({ rows }) => setNames(new Map(rows as [string, string][])),
      () => {}, // The rankings then show only the airports' codes.
    );
    return () => controller.abort();
  }, [client, isReachable]);
  return names;
}

function Status({ loaded, problem }: { loaded: Loaded | undefined; problem: Problem | undefined }) {
  const asOf = loaded?.datasets[0]?.data_as_of;
  const asOfText = useMemo(() => asOf && `Data as of ${formatTime(asOf)}`, [asOf]);
  const [kind, label] = problem
    ? ["down", problem.retryable ? "Reconnecting" : "Disconnected"]
    : loaded ? ["live", "Live"] : ["waiting", "Loading"];
  return (
    <p class="status">
      <span class={`badge ${kind}`} role="status">{label}</span>
      {asOfText && <span>{asOfText}</span>}
      {loaded && <span>Loaded in {formatDuration(loaded.latencyMs)}</span>}
    </p>
  );
}

export function Failure({ problem, onRetry }: { problem: Problem; onRetry(): void }) {
  return (
    <div class="failure" role="alert">
      <p><b>{problem.title}.</b> {problem.detail}</p>
      <button class="button" onClick={onRetry}>Retry</button>
    </div>
  );
}
