import { useEffect, useMemo, useState } from "preact/hooks";
import { Client } from "../shared/client";
import { formatDuration, formatTime } from "../shared/format";
import type { DatasetVersion, Problem } from "../shared/types";
import { type Config, Tokens } from "./backend";
import { indexCubes, type Ranked, type Selection, tilesFor, type View } from "./cubes";
import { BRUSHABLE, type Brushable, type Range } from "./dimensions";
import { Histogram } from "./Histogram";
import { Kpis } from "./Kpis";
import { follow } from "./live";
import { Ranking } from "./Ranking";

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
    <Ranking
      {...{ name, title, limit, airports }}
      counts={view?.[name]}
      selected={selection[name]}
      onSelect={(airport) => select({ [name]: airport })}
    />
  );

  return (
    <main class={problem ? `${state} failed` : state} aria-busy={!problem && loaded?.request !== request}>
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
      <Kpis totals={view?.totals} />
      <div class="charts">
        {BRUSHABLE.map((name) => (
          <Histogram
            name={name}
            counts={view?.[name]}
            brush={selection[name]}
            onApproach={() => setBrushed(name)}
            onBrush={(range) => {
              setBrushed(name);
              select({ [name]: range });
            }}
          />
        ))}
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
