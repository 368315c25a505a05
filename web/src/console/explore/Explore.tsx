// A cross-filtered dashboard for any dataset. docs/how-to/explore-a-dataset.md describes it.
import { useEffect, useMemo, useState } from "preact/hooks";
import type { Client } from "../../shared/client";
import "../../shared/dashboard/dashboard.css";
import { Kpis } from "../../shared/dashboard/Kpis";
import { formatAge, formatCount, formatDuration, formatTime } from "../../shared/format";
import type { Dataset, Problem } from "../../shared/types";
import { hrefOf, navigate, type Route } from "../router";
import { Icon, IconButton, Placeholder } from "../widgets";
import { type Axis, axisOf } from "./axes";
import { useBatch } from "./batch";
import { Chart, formatMeasure, stateOf, titleOf } from "./Charts";
import "./explore.css";
import { candidatesOf, chooseDefaults, type Field, fieldsOf, identifier, type Measure, type Profile, profileOf, profileSql } from "./fields";
import { type Filter, hasBounds, histogramSql, MAX_CHARTS, parseState, printState, rankingSql, type State, totalSql } from "./state";

/** How long a brush must rest during a drag before the other charts are loaded. */
const DRAG_DELAY_MS = 80;

interface Props {
  client: Client;
  /** The datasets that the user can read, or null while they load. */
  datasets: Dataset[] | null;
  problem: Problem | null;
  route: Route;
  report(error: unknown): Problem;
  onOpenSql(sql: string): void;
}

export function Explore(props: Props) {
  const { name } = props.route;
  const ready = props.datasets?.filter(({ state }) => state === "ready");
  const dataset = name ? ready?.find((one) => one.name === name) : ready?.[0];
  if (dataset) return <Dashboard key={dataset.name} {...props} dataset={dataset} others={ready!} />;
  return (
    <div class="explore">
      {ready ? (
        <Placeholder icon="table" title={name ? `${name} is not available` : "No datasets"}>
          <p>A dataset can be explored when it is published and one of your roles can read it.</p>
          {ready[0] && <a class="button" href={hrefOf(["explore", ready[0].name])}>Explore {ready[0].name}</a>}
        </Placeholder>
      ) : props.problem ? (
        <p class="notice danger" role="alert">The datasets could not be listed. {props.problem.detail}</p>
      ) : (
        <Placeholder title="Loading datasets" />
      )}
    </div>
  );
}

function Dashboard(props: Props & { dataset: Dataset; others: Dataset[] }) {
  const { dataset, route, client, report } = props;
  const table = identifier(dataset.name);
  const fields = useMemo(() => fieldsOf(dataset), [JSON.stringify(dataset.columns)]);
  // The state during a drag is not written to the URL, so that a drag adds one entry to the browser's history.
  const [draft, setDraft] = useState<{ route: Route; query: URLSearchParams }>();
  const isDragging = draft?.route === route;
  const { state, ignored } = parseState(isDragging ? draft.query : route.fields, fields);
  const [attempt, setAttempt] = useState(0);
  const [shown, setShown] = useState<{ title: string; sql: string }>();
  const options = { client, report, version: `${dataset.epoch} ${attempt}` };

  function update(change: Partial<State>, isFinal = true) {
    const query = printState({ ...state, ...change });
    if (isFinal) navigate(hrefOf(["explore", dataset.name], query));
    else setDraft({ route, query });
  }

  function setFilter(field: Field, filter: Filter, isFinal?: boolean) {
    const filters = new Map(state.filters).set(field, filter);
    if (!filter.values.length && !hasBounds(filter)) filters.delete(field);
    update({ filters }, isFinal);
  }

  // The first batch has the statistics, from which the charts and their bins are chosen.
  const candidates = candidatesOf(fields);
  const named = [...(state.charts ?? []), ...state.filters.keys()].filter(({ kind }) => kind !== "category");
  const profiled = fields.filter((field) => candidates.includes(field) || named.includes(field));
  const statistics = useBatch(
    new Map([["rows", totalSql(table, { filters: new Map() })], ...profiled.map((field) => [field.sql, profileSql(table, field)] as const)]),
    options,
  );
  const { allRows, axes, defaults } = useMemo(() => {
    const [axes, profiles] = [new Map<Field, Axis>(), new Map<Field, Profile>()];
    for (const field of fields) {
      const rows = statistics.tiles.get(field.sql)?.rows;
      const profile = rows && profileOf(field, rows);
      if (profile && field.kind !== "category") axes.set(field, axisOf(field, profile));
      if (profile && candidates.includes(field)) profiles.set(field, profile);
    }
    const allRows = Number(statistics.tiles.get("rows")?.rows?.[0]?.[0]);
    return { allRows, axes, defaults: chooseDefaults(profiles, allRows) };
  }, [fields, statistics.tiles]);

  // The second batch has the numbers. A filter always has a chart, so that no filter is invisible.
  const chosen = state.charts ?? defaults.charts;
  const charts = [...new Set([...chosen, ...state.filters.keys()])];
  const { measure } = state;
  const isListed = defaults.totals.some((total) => titleOf(total) === titleOf(measure));
  const totals = [undefined, ...(measure && !isListed ? [measure] : []), ...defaults.totals].slice(0, 5);
  const statements = new Map<string, string>();
  if (allRows > 0) {
    for (const total of totals) statements.set(titleOf(total), totalSql(table, state, total));
    for (const field of charts) {
      if (field.kind === "category") statements.set(field.sql, rankingSql(table, state, field));
      else if (axes.has(field)) statements.set(field.sql, histogramSql(table, state, field, axes.get(field)!.sql));
    }
  }
  const results = useBatch(statements, { ...options, delayMs: isDragging ? DRAG_DELAY_MS : 0 });

  // A bin outside its axis means that newer data was published, so the statistics are loaded again.
  const hasNewBins = results.isCurrent && [...axes].some(([field, { binOf, extent: [low, high] }]) =>
    results.tiles.get(field.sql)?.rows?.some(([key = null]) => key !== null && !(binOf(key) >= low && binOf(key) <= high)));
  const [reloadedFor, setReloadedFor] = useState<string>();
  useEffect(() => {
    const request = JSON.stringify([...statements]);
    if (!hasNewBins || reloadedFor === request) return;
    setReloadedFor(request);
    setAttempt(attempt + 1);
  }, [hasNewBins]);

  const errors = [...statistics.tiles.values(), ...results.tiles.values()].flatMap(({ error }) => error ?? []);
  const problem = statistics.problem ?? results.problem ?? errors[0];
  const isBusy = !statistics.problem && !results.problem && (!statistics.isCurrent || (allRows > 0 && !results.isCurrent));
  const sqlButton = (title: string, sql: string | undefined) =>
    sql && <button class="sql-button" aria-label={`SQL of ${title}`} onClick={() => setShown({ title, sql })}>SQL</button>;

  function kpi(total: Measure | undefined) {
    const title = titleOf(total);
    const [tile, sql] = [results.tiles.get(title), statements.get(title)];
    const number = tile?.rows?.[0]?.[0] ?? null;
    const value = tile && (
      <>
        <span title={tile.error?.detail ?? String(number)}>{tile.error ? "Failed" : number === null ? "–" : formatMeasure(Number(number))}</span>
        {!total && number !== null && Number(number) < allRows && <small>{formatShare(Number(number) / allRows)}</small>}
      </>
    );
    return { title, value, name: stateOf(tile, sql), actions: sqlButton(title, sql) };
  }

  function chart(field: Field) {
    const sql = statements.get(field.sql);
    const profile = statistics.tiles.get(field.sql);
    function remove() {
      const filters = new Map([...state.filters].filter(([one]) => one !== field));
      update({ charts: chosen.filter((one) => one !== field), filters });
    }
    return (
      <Chart
        key={field.name}
        {...{ field, measure, sql }}
        axis={axes.get(field)}
        filter={state.filters.get(field)}
        tile={!sql && profile?.error ? profile : results.tiles.get(field.sql)}
        onFilter={(filter, isFinal) => setFilter(field, filter, isFinal)}
        actions={
          <>
            <IconButton icon="close" label={`Remove ${field.name}`} onClick={remove} />
            {sqlButton(field.name, sql)}
          </>
        }
      />
    );
  }

  const measures = fields
    .filter(({ kind }) => kind === "number")
    .flatMap((field): Measure[] => [{ aggregate: "avg", field }, { aggregate: "sum", field }]);
  const addable = fields.filter((field) => !charts.includes(field));
  return (
    <div class={`explore dashboard ${problem && !isBusy ? "failed" : ""}`} aria-busy={isBusy}>
      <div class="heading">
        <div>
          <h2 class="picker">
            <span>{dataset.name}</span>
            <Icon name="chevron" />
            <select aria-label="Dataset" value={dataset.name} onChange={(event) => navigate(hrefOf(["explore", event.currentTarget.value]))}>
              {props.others.map(({ name }) => <option value={name}>{name}</option>)}
            </select>
          </h2>
          {dataset.description && <p>{dataset.description}</p>}
          <p class="facts">
            {allRows >= 0 && <span>{formatCount(allRows, "row")}</span>}
            <span>{formatCount(dataset.columns.length, "column")}</span>
            {dataset.data_as_of && <span title={formatTime(dataset.data_as_of)}>Updated {formatAge(dataset.data_as_of)}</span>}
            {results.ms !== undefined && <span>Loaded in {formatDuration(results.ms)}</span>}
          </p>
        </div>
        {allRows > 0 && (
          <div class="settings">
            {state.filters.size > 0 ? (
              <button class="clear" onClick={() => update({ filters: new Map() })}>Clear filters</button>
            ) : (
              <p class="hint">Drag across a chart or click a value to filter.</p>
            )}
            <select
              aria-label="Measure"
              value={titleOf(measure)}
              onChange={(event) => update({ measure: measures[event.currentTarget.selectedIndex - 1] })}
            >
              {[undefined, ...measures].map((one) => <option value={titleOf(one)}>{one ? titleOf(one) : "Count of rows"}</option>)}
            </select>
            <select
              aria-label="Add a chart"
              value=""
              disabled={!addable.length || charts.length >= MAX_CHARTS}
              onChange={(event) => update({ charts: [...chosen, addable[event.currentTarget.selectedIndex - 1]!] })}
            >
              <option value="" hidden>Add a chart</option>
              {addable.map(({ name }) => <option key={name} value={name}>{name}</option>)}
            </select>
          </div>
        )}
      </div>
      {ignored.length > 0 && (
        <p class="notice warning" role="alert">
          These settings of the link do not apply to this dataset, and were ignored: {ignored.join(", ").slice(0, 500)}
        </p>
      )}
      {problem && (
        <p class="notice danger" role="alert">
          <span><b>{problem.title}.</b> {problem.detail}</span>
          <button class="link" onClick={() => setAttempt(attempt + 1)}>Retry</button>
        </p>
      )}
      {allRows > 0 ? (
        <>
          <Kpis items={totals.map(kpi)} />
          <div class="charts">{charts.map(chart)}</div>
        </>
      ) : allRows === 0 ? (
        <Placeholder icon="table" title="No rows">
          <p>Charts appear here when {dataset.name} has rows that you can read.</p>
        </Placeholder>
      ) : (
        isBusy && <Placeholder title="Computing statistics" />
      )}
      {shown && <SqlDialog {...shown} onClose={() => setShown(undefined)} onOpenSql={props.onOpenSql} />}
    </div>
  );
}

/** Format a share below 1 as a percentage that is rounded neither to 0 nor to 100. */
function formatShare(share: number): string {
  return share > 0 && share < 0.001 ? "<0.1%" : `${Math.min(100 * share, 99.9).toFixed(1)}%`;
}

function SqlDialog(props: { title: string; sql: string; onClose(): void; onOpenSql(sql: string): void }) {
  return (
    <dialog class="sql-dialog" aria-label={`SQL of ${props.title}`} ref={showModal} onClose={props.onClose}>
      <h2>{props.title}</h2>
      <pre>{props.sql}</pre>
      <form method="dialog">
        <button class="button">Close</button>
        <button type="button" class="button primary" onClick={() => props.onOpenSql(props.sql)}>Open in the editor</button>
      </form>
    </dialog>
  );
}

const showModal = (dialog: HTMLDialogElement | null) => dialog?.showModal();
