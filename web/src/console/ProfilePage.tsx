// The statistics of each column of a dataset or view, from SUMMARIZE.
import { useEffect, useState } from "preact/hooks";
import { familyOf, formatCount, formatNumber } from "../shared/format";
import type { Dataset, Statement, Value } from "../shared/types";
import { quoted } from "./language";
import type { Requests } from "./Outcome";
import { Meter, recordsOf, type Row } from "./reports";
import { Placeholder, Spinner } from "./widgets";

// One statement for all columns of a wide table could exceed the tenant's limits.
const MIN_COLUMNS_PER_STATEMENT = 8;
const MAX_STATEMENTS = 32;
const HEADINGS = ["Distinct", "Minimum", "Median", "Mean", "Maximum"];
const ESTIMATE = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 6, useGrouping: false });

/** A row of SUMMARIZE, or the message of an error. */
type Summary = Row | string;

export function ProfilePage(props: Requests & { name: string; datasets: Dataset[] | null }) {
  const { name, datasets, ...requests } = props;
  if (!datasets) return <Placeholder title="Loading the dataset" />;
  const dataset = datasets.find((one) => one.name === name);
  if (!dataset?.columns.length) {
    return (
      <Placeholder icon="table" title={`${name} cannot be profiled`}>
        <p>It does not exist, has not been published, or is hidden from you.</p>
      </Placeholder>
    );
  }
  // A new epoch does not start a new profile, because that would scan the dataset again.
  return <Profile key={JSON.stringify(dataset.columns)} dataset={dataset} {...requests} />;
}

function Profile({ dataset, client, report }: Requests & { dataset: Dataset }) {
  const { name, columns, description } = dataset;
  const [summaries, setSummaries] = useState<Record<number, Summary>>({});
  const [failure, setFailure] = useState("");

  useEffect(() => {
    const controller = new AbortController();
    const size = Math.max(MIN_COLUMNS_PER_STATEMENT, Math.ceil(columns.length / MAX_STATEMENTS));
    const statements: Record<string, Statement> = {};
    for (let first = 0; first < columns.length; first += size) {
      const names = columns.slice(first, first + size).map((column) => quoted(column.name));
      statements[first] = { sql: `SUMMARIZE SELECT ${names.join(", ")} FROM ${quoted(name)}` };
    }
    async function load() {
      for await (const line of client.batch(statements, controller.signal)) {
        const found: Summary[] = "error" in line ? Array(size).fill(line.error.detail) : recordsOf(line);
        const added = Object.fromEntries(found.map((one, index) => [Number(line.id) + index, one]));
        setSummaries((known) => ({ ...known, ...added }));
      }
    }
    load().catch((error) => controller.signal.aborted || setFailure(report(error).detail));
    return () => controller.abort();
  }, []);

  const done = columns.filter((_, index) => index in summaries).length;
  const rows = Object.values(summaries).find((one) => typeof one === "object")?.count;
  const errors = new Set([failure, ...Object.values(summaries)].filter((one) => typeof one === "string"));
  errors.delete("");
  const isLoading = done < columns.length && !failure;
  return (
    <>
      <div class="page-title">
        <div>
          <h2>{name}</h2>
          {description && <p>{description}</p>}
          <small>
            {rows !== undefined && `${formatCount(Number(rows), "row")} · `}
            {formatCount(columns.length, "column")} · Distinct counts and quartiles are estimates.
          </small>
        </div>
      </div>
      {isLoading && (
        <p class="notice accent" role="status">
          <Spinner /> Profiled {done} of {formatCount(columns.length, "column")}
        </p>
      )}
      {[...errors].map((error) => (
        <p class="notice danger" role="alert">
          Some columns could not be profiled. {error}
        </p>
      ))}
      <section class="card report" aria-label="Column profiles" aria-busy={isLoading}>
        <div tabIndex={0}>
          <table>
            <thead>
              <tr>
                <th>Column</th>
                <th>NULL</th>
                {HEADINGS.map((heading) => (
                  <th class="number">{heading}</th>
                ))}
                <th>Quartiles</th>
              </tr>
            </thead>
            <tbody>
              {columns.map((column, index) => {
                const summary = summaries[index];
                return (
                  <tr key={index}>
                    <th scope="row" class="long">
                      <b>{column.name}</b> <small>{column.type}</small>
                      {column.description && <p>{column.description}</p>}
                    </th>
                    {typeof summary === "object" ? (
                      <Statistics summary={summary} isNumber={familyOf(column.type) === "number"} />
                    ) : (
                      <td colSpan={HEADINGS.length + 2}>{summary && <small>Not available</small>}</td>
                    )}
                  </tr>
                );
              })}
            </tbody>
          </table>
        </div>
      </section>
    </>
  );
}

function Statistics({ summary, isNumber }: { summary: Row; isNumber: boolean }) {
  const { null_percentage, approx_unique, count, min, q25, q50, q75, avg, max } = summary;
  // Only digits after the decimal point are dropped.
  const short = (value?: Value) =>
    isNumber && /^-?\d{1,6}\.\d+$/.test(String(value)) ? ESTIMATE.format(Number(value)) : value;
  const cell = (value?: Value, shown = value) => (
    <td class="number value" title={String(value ?? "")}>
      {String(shown ?? "")}
    </td>
  );
  const points = [min, q25, q50, q75, max].map((one) => Number(one ?? NaN));
  return (
    <>
      <td>{null_percentage !== null && <Meter percent={Number(null_percentage)} />}</td>
      <td class="number">{formatNumber(Math.min(Number(approx_unique), Number(count)))}</td>
      {cell(min)}
      {cell(q50, short(q50))}
      {cell(avg, short(avg))}
      {cell(max)}
      <td>{isNumber && <BoxPlot points={points} />}</td>
    </>
  );
}

/** Draw the minimum, the three quartiles and the maximum. */
function BoxPlot({ points }: { points: number[] }) {
  const scaled = points.map((one) => (130 * (one - points[0]!)) / (points[4]! - points[0]!));
  if (!scaled.every(Number.isFinite)) return null;
  const [, low, middle, high] = scaled;
  return (
    <svg class="box-plot" viewBox="0 0 130 16" role="img" aria-label={points.slice(1, 4).join(", ")}>
      <path d={`M0 4v8M0 8H${low}M${high} 8H130M130 4v8M${low} 2H${high}v12H${low}zM${middle} 2v12`} />
    </svg>
  );
}
