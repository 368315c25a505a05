// The panel below the editor. It shows the progress, the error or the result of a query.
import { useEffect, useRef, useState } from "preact/hooks";
import type { Client } from "../shared/client";
import { formatAge, formatCount, formatDuration, formatNumber, formatTime } from "../shared/format";
import type { Dataset, Problem, ResultSource, Statement } from "../shared/types";
import { Chart } from "./Chart";
import { Grid } from "./Grid";
import { download, type Format, FORMATS, MAX_CHARACTERS, MAX_ROWS } from "./results";
import { type Result, whyNoRollup } from "./results";
import { Choice, Icon, Menu, Placeholder, Spinner, useNow } from "./widgets";

export type Outcome =
  | { state: "idle" | "canceled" }
  | { state: "running"; startedAt: number; rows: number }
  | { state: "failed"; problem: Problem; place: string }
  | { state: "done"; statement: Statement; result: Result; startedAt: number; ms: number };

const EXPLAIN = /^(?:\s|--.*\n|\/\*(?:[^*]|\*(?!\/))*\*\/)*EXPLAIN\b/i;
const MEASUREMENT = /^(\w+ (?:Rows|Time)): (.+)$/;
const VIEWS = ["Table", "Chart"] as const;
type View = (typeof VIEWS)[number];

const SOURCES: Record<ResultSource["kind"], [label: string, tone: string, meaning: string]> = {
  cache: ["Cache", "good", "Served from the result cache"],
  rollup: ["Rollup", "good", "Computed from a precomputed aggregate"],
  scan: ["Scan", "accent", "Computed from rows in memory"],
  cold: ["Cold", "warning", "Read from the source"],
  fallback: ["Fallback", "warning", "Computed by the fallback engine"],
  gateway: ["Gateway", "", "Computed by the gateway"],
};

/** Describe `outcome` in a few words, for the status line and the history. */
export function summaryOf(outcome: Outcome): string {
  if (outcome.state === "failed") return outcome.problem.title;
  if (outcome.state !== "done") {
    return { idle: "", running: "Running", canceled: "Canceled" }[outcome.state];
  }
  if (EXPLAIN.test(outcome.statement.sql)) return `Explained in ${formatDuration(outcome.ms)}`;
  const { rows, isTruncated } = outcome.result;
  const count = formatCount(rows.length, "row");
  return `${isTruncated ? `First ${count}` : count} in ${formatDuration(outcome.ms)}`;
}

export interface Requests {
  client: Client;
  /** Describe a failed request, and return to the sign-in page if the token was rejected. */
  report(error: unknown): Problem;
}

export function OutcomePanel(
  props: Requests & { outcome: Outcome; example?: Dataset; onPreview(dataset: Dataset): void },
) {
  const { outcome, example, client, report } = props;
  const [view, setView] = useState<View>("Table");
  return (
    <section class="card outcome" aria-label="Result" aria-busy={outcome.state === "running"}>
      {outcome.state === "idle" && (
        <Placeholder icon="table" title="Run a query to see its result">
          <p>The editor completes the names of your datasets and columns.</p>
          {example && (
            <button type="button" class="button" onClick={() => props.onPreview(example)}>
              Show rows of {example.name}
            </button>
          )}
        </Placeholder>
      )}
      {outcome.state === "canceled" && <Placeholder icon="stop" title="The query was canceled" />}
      {outcome.state === "running" && <Progress {...outcome} />}
      {outcome.state === "failed" && <Failure {...outcome} />}
      {outcome.state === "done" &&
        (EXPLAIN.test(outcome.statement.sql) ? (
          <Plan result={outcome.result} />
        ) : (
          <ResultView key={outcome.startedAt} {...outcome} {...{ client, report, view, setView }} />
        ))}
    </section>
  );
}

function Progress({ startedAt, rows }: { startedAt: number; rows: number }) {
  const seconds = (useNow(100) - startedAt) / 1000;
  return (
    <Placeholder title="Running the query">
      <p>
        {seconds.toFixed(1)} s{rows > 0 && ` · ${formatCount(rows, "row")} received`}
      </p>
    </Placeholder>
  );
}

function Failure({ problem, place }: { problem: Problem; place: string }) {
  const facts = [place, problem.code, problem.query_id && `Query ${problem.query_id}`];
  return (
    <div class="failure" role="alert">
      <h2>
        <Icon name="alert" />
        {problem.title}
      </h2>
      <pre>{problem.detail}</pre>
      <small>{facts.filter(Boolean).join(" · ")}</small>
    </div>
  );
}

/** The output of EXPLAIN. The measurements of EXPLAIN ANALYZE are shown above the plan. */
function Plan({ result }: { result: Result }) {
  const lines = result.rows.map(([line]) => String(line));
  const measurements = lines.map((line) => MEASUREMENT.exec(line)).filter((match) => !!match);
  return (
    <div class="plan" role="group" aria-label="Plan" tabIndex={0}>
      {measurements.length > 0 && (
        <dl>
          {measurements.map(([, name, value]) => (
            <div>
              <dt>{name}</dt>
              <dd>{/^\d+$/.test(value!) ? formatNumber(Number(value)) : value}</dd>
            </div>
          ))}
        </dl>
      )}
      <pre>{lines.filter((line) => !MEASUREMENT.test(line)).join("\n")}</pre>
    </div>
  );
}

function ResultView(
  props: Requests & { statement: Statement; result: Result; view: View; setView(view: View): void },
) {
  const { result, view } = props;
  const [status, setStatus] = useState<{ text: string; tone: string; isBusy?: true } | null>(null);
  const downloading = useRef<AbortController | null>(null);
  useEffect(() => () => downloading.current?.abort(), []);

  function cancel() {
    downloading.current?.abort();
    setStatus(null);
  }

  async function saveAs(format: Format) {
    cancel();
    const { signal } = (downloading.current = new AbortController());
    setStatus({ text: `Downloading the result as ${format.name}`, tone: "accent", isBusy: true });
    try {
      const epochs = await download(props.client, props.statement, format, signal);
      const text = "The file has other data than this page, because a dataset has a new epoch.";
      setStatus(epochs === result.epochs ? null : { text, tone: "warning" });
    } catch (error) {
      if (signal.aborted) return;
      const text = `The download failed, and no file was saved. ${props.report(error).detail}`;
      setStatus({ text, tone: "danger" });
    }
  }

  const limit =
    result.rows.length === MAX_ROWS
      ? formatCount(MAX_ROWS, "row")
      : `${formatNumber(MAX_CHARACTERS / 1e6)} million characters`;
  return (
    <>
      <div class="toolbar">
        <Choice label="View" options={VIEWS} value={view} onChange={props.setView} />
        <Menu icon="download" label="Download">
          {FORMATS.map((format) => (
            <button type="button" class="item" onClick={() => saveAs(format)}>
              {format.name}
            </button>
          ))}
        </Menu>
      </div>
      {result.isTruncated && (
        <p class="notice warning">
          The result has more rows. The console loads at most {limit}, and sorts only these. A
          download has all rows.
        </p>
      )}
      {status && (
        <p class={`notice ${status.tone}`} role="alert">
          {status.isBusy && <Spinner />}
          <span>{status.text}</span>
          <button type="button" class="link" onClick={cancel}>
            {status.isBusy ? "Cancel the download" : "Dismiss"}
          </button>
        </p>
      )}
      {view === "Table" ? <Grid result={result} /> : <Chart result={result} />}
      <Provenance client={props.client} statement={props.statement} result={result} />
    </>
  );
}

function Provenance(props: { client: Client; statement: Statement; result: Result }) {
  const { client, statement, result } = props;
  const { source, datasets } = result;
  const now = useNow(30_000);
  const [advice, setAdvice] = useState("");
  const explaining = useRef(new AbortController());
  useEffect(() => () => explaining.current.abort(), []);

  function explain() {
    whyNoRollup(client, statement, explaining.current.signal).then(
      (sentence) => setAdvice(sentence || "The query would read a rollup now."),
      () => setAdvice("The query could not be explained."),
    );
  }

  if (!source && !datasets.length) return null;
  const [label, tone, meaning] = (source && SOURCES[source.kind]) ?? [];
  const times = datasets.map(({ data_as_of }) => Date.parse(data_as_of ?? ""));
  const oldest = Math.min(...times); // It is NaN if a time is unknown.
  return (
    <footer class="provenance" role="group" aria-label="Origin of the result">
      {source && (
        <p>
          <span class={`badge ${tone}`}>{label}</span>
          <span>
            {meaning}
            {source.reason && `, because ${source.reason.split("; rollup: ")[0]}`}. {advice}
          </span>
          {!advice && (source.kind === "scan" || source.kind === "cold") && (
            <button type="button" class="link" onClick={explain}>
              Why no rollup?
            </button>
          )}
        </p>
      )}
      <p class="versions">
        {datasets.map(({ dataset, epoch }) => (
          <span>
            <b>{dataset}</b> epoch {epoch}
          </span>
        ))}
        {Number.isFinite(oldest) && (
          <span>
            Data as of <b>{formatTime(oldest)}</b> ({formatAge(oldest, now)})
          </span>
        )}
      </p>
    </footer>
  );
}
