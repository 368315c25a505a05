// The lists of datasets and of earlier queries.
import { useState } from "preact/hooks";
import { formatAge, formatCompact, formatCount, formatTime } from "../shared/format";
import type { Dataset, Problem } from "../shared/types";
import { hrefOf } from "./router";
import { Icon, IconButton, Placeholder, useNow } from "./widgets";

const MAX_LISTED = 300;

interface Actions {
  onPreview(dataset: Dataset): void;
  onInsert(name: string): void;
}

function Search(props: { label: string; value: string; onInput(value: string): void }) {
  return (
    <div class="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label={props.label}
        placeholder={props.label}
        value={props.value}
        onInput={(event) => props.onInput(event.currentTarget.value)}
      />
    </div>
  );
}

const contains = (text: string, search: string) =>
  text.toLowerCase().includes(search.trim().toLowerCase());

export function DatasetList(props: Actions & { datasets: Dataset[] | null; problem: Problem | null }) {
  const { datasets, problem, ...actions } = props;
  const [search, setSearch] = useState("");
  const matches = (datasets ?? []).flatMap((dataset) => {
    if (contains(dataset.name, search)) return { dataset, isColumnMatch: false };
    const columns = dataset.columns.filter(({ name }) => contains(name, search));
    return columns.length ? { dataset: { ...dataset, columns }, isColumnMatch: true } : [];
  });
  return (
    <>
      <Search label="Search datasets and columns" value={search} onInput={setSearch} />
      {problem && <p class="notice danger">The datasets could not be listed. {problem.detail}</p>}
      {!datasets && !problem && <Placeholder title="Loading datasets" />}
      {datasets?.length === 0 && (
        <Placeholder icon="table" title="No datasets">
          <p>Ask an administrator to publish a dataset, or to give you a role that can read one.</p>
        </Placeholder>
      )}
      {!!datasets?.length && !matches.length && <Placeholder icon="search" title="No matches" />}
      <ul class="list">
        {matches.slice(0, MAX_LISTED).map((match) => (
          <DatasetItem key={`${match.isColumnMatch} ${match.dataset.name}`} {...match} {...actions} />
        ))}
        {matches.length > MAX_LISTED && (
          <li class="details">Search to find the other {matches.length - MAX_LISTED}.</li>
        )}
      </ul>
    </>
  );
}

function Status({ dataset: { state, stale_seconds } }: { dataset: Dataset }) {
  if (state && state !== "ready") {
    return <span class={`badge ${state === "failed" ? "danger" : ""}`}>{state}</span>;
  }
  return stale_seconds ? <span class="badge warning">stale</span> : null;
}

function DatasetItem(props: Actions & { dataset: Dataset; isColumnMatch: boolean }) {
  const { dataset } = props;
  const { name, kind, columns, rows, epoch, data_as_of, stale_seconds } = dataset;
  const [isOpen, setOpen] = useState(props.isColumnMatch);
  const facts = [
    kind === "view" && "View",
    rows !== null && (rows < 1000 ? formatCount(rows, "row") : `${formatCompact(rows)} rows`),
    data_as_of ? formatAge(data_as_of) : epoch !== null && `epoch ${epoch}`,
  ];
  return (
    <li>
      <div class="dataset">
        <button type="button" class="item" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          <Icon name="chevron" />
          <span class="lines">
            <b title={name}>{name}</b>
            <small>{facts.filter(Boolean).join(" · ")}</small>
          </span>
          <Status dataset={dataset} />
        </button>
        {columns.length > 0 && (
          <IconButton icon="play" label={`Preview ${name}`} onClick={() => props.onPreview(dataset)} />
        )}
      </div>
      {isOpen && (
        <div class="expanded">
          {dataset.description && <p class="details description">{dataset.description}</p>}
          <p class="details">
            {epoch !== null && `Epoch ${epoch}. `}
            {data_as_of && `Data as of ${formatTime(data_as_of)}. `}
            {!!stale_seconds && `The source changed ${formatAge(0, stale_seconds * 1000)}. `}
            {!columns.length && "The columns are not known yet."}
          </p>
          {dataset.state === "ready" && (
            <a class="item" href={hrefOf(["explore", name])}>
              <Icon name="chart" />
              Explore with charts
            </a>
          )}
          {columns.length > 0 && (
            <a class="item" href={hrefOf(["profile", name])}>
              <Icon name="view" />
              Profile the columns
            </a>
          )}
          <ul aria-label={`Columns of ${name}`}>
            {columns.map((column) => (
              <li key={column.name}>
                <button
                  type="button"
                  class="item column"
                  title={`Insert ${column.name} (${column.type})`}
                  onClick={() => props.onInsert(column.name)}
                >
                  <span>{column.name}</span>
                  <small>{column.type}</small>
                </button>
                {column.description && (
                  <p class="details clamped" title={column.description}>
                    {column.description}
                  </p>
                )}
              </li>
            ))}
          </ul>
        </div>
      )}
    </li>
  );
}

export interface HistoryEntry {
  sql: string;
  /** The Unix time in milliseconds at which the query started. */
  at: number;
  summary: string;
  failed: boolean;
}

export function HistoryList(props: {
  entries: HistoryEntry[];
  onOpen(sql: string): void;
  onClear(): void;
}) {
  const [search, setSearch] = useState("");
  const now = useNow(30_000);
  if (!props.entries.length) {
    return (
      <Placeholder icon="clock" title="No queries yet">
        <p>The queries that you run are stored in this browser.</p>
      </Placeholder>
    );
  }
  const matches = props.entries.filter(({ sql }) => contains(sql, search));
  return (
    <>
      <Search label="Search the history" value={search} onInput={setSearch} />
      {!matches.length && <Placeholder icon="search" title="No matches" />}
      <ul class="list">
        {matches.map(({ sql, at, summary, failed }) => (
          <li key={sql}>
            <button type="button" class="item entry" onClick={() => props.onOpen(sql)}>
              <code>{sql.slice(0, 300)}</code>
              <small>
                {formatAge(at, now)} · <span class={failed ? "failed" : ""}>{summary}</span>
              </small>
            </button>
          </li>
        ))}
      </ul>
      <button type="button" class="button" onClick={props.onClear}>
        Clear the history
      </button>
    </>
  );
}
