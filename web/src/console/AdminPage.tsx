// The state of a tenant, for its administrators. Each section is a query on the system tables.
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { formatAge, formatBytes, formatDuration, formatNumber, formatTime } from "../shared/format";
import type { Me, Value } from "../shared/types";
import type { Requests } from "./Outcome";
import { linkTo } from "./parameters";
import { Meter, recordsOf, type Row } from "./reports";
import { Placeholder, Spinner } from "./widgets";

const MAX_QUERY_TEXT = 200;
const QUOTA_ALARM_PERCENT = 90;
const TONES: Record<string, string> = {
  OK: "good",
  READY: "good",
  LOADING: "accent",
  VALIDATING: "accent",
  BUILDING: "accent",
  HELD: "warning",
  MISSING: "warning",
  RETAINED: "",
  RETIRING: "",
  STORED: "",
};

/** How to show the values of a column, other than NULL. */
interface Format {
  class?: string;
  show(value: Value, row: Row): ComponentChildren;
}

const numeric = (format: (value: number, row: Row) => string): Format => ({
  class: "number",
  show: (value, row) => format(Number(value), row),
});
const text: Format = { show: String };
const long: Format = { class: "long", show: String };
const identifier: Format = { class: "value", show: (value) => <span title={String(value)}>{value}</span> };
const [count, bytes, duration] = [numeric(formatNumber), numeric(formatBytes), numeric(formatDuration)];
const amount = numeric((value, { name }) => (/bytes/.test(`${name}`) ? formatBytes : formatNumber)(value));
const meter: Format = { show: (value) => <Meter percent={Number(value)} alarm={QUOTA_ALARM_PERCENT} /> };
const age: Format = { show: (at) => <span title={formatTime(`${at}`)}>{formatAge(`${at}`)}</span> };
const badge: Format = { show: (state) => <span class={`badge ${TONES[`${state}`] ?? "danger"}`}>{state}</span> };
const query: Format = {
  class: "long",
  show(value, { dialect }) {
    const sql = String(value);
    if (dialect === "endpoint") return `Endpoint ${sql}`;
    const code = <code>{sql.length > MAX_QUERY_TEXT ? `${sql.slice(0, MAX_QUERY_TEXT)}…` : sql}</code>;
    return <a href={linkTo({ sql, fields: [] })}>{code}</a>;
  },
};

interface Section {
  title: string;
  note: string;
  empty: string;
  sql: string;
  /** The heading and the format of the query's columns, in order. Further columns are not shown. */
  columns: Record<string, Format>;
}

const SECTIONS: Section[] = [
  {
    title: "Held and rejected snapshots",
    note: "These datasets might not serve the newest data of their source.",
    empty: "No dataset is held, and no dataset's last publish has failed.",
    sql: `SELECT dataset, 'HELD' AS state, held_snapshot AS snapshot, held_since AS since, hold_reason AS reason
FROM system.datasets
WHERE held_snapshot IS NOT NULL
UNION ALL
SELECT e.dataset, e.state, e.snapshot, e.changed_at, e.error_message
FROM system.datasets d JOIN system.epochs e ON e.dataset = d.dataset AND e.epoch = d.failed_epoch
ORDER BY since DESC`,
    columns: { Dataset: text, State: badge, Snapshot: identifier, Since: age, Reason: long },
  },
  {
    title: "Quota",
    note: "The limits whose use is measured.",
    empty: "No use is measured.",
    sql: `SELECT name, round(100 * used / nullif(value, 0), 1) AS percent, used, value
FROM system.quota
WHERE used IS NOT NULL`,
    columns: { Setting: text, Share: meter, Used: amount, Limit: amount },
  },
  {
    title: "Slow queries",
    note: "The 10 slowest of the last 24 hours.",
    empty: "No query has run.",
    sql: `SELECT total_ms, query_text, user_name, outcome, queue_ms, cpu_ms, started_at, dialect
FROM system.queries
WHERE started_at >= now() - INTERVAL 24 HOUR
  AND NOT (datasets = '[]' AND contains(query_text, 'FROM system.'))
ORDER BY total_ms DESC
LIMIT 10`,
    columns: {
      Time: duration,
      Query: query,
      User: text,
      Outcome: badge,
      Queued: duration,
      CPU: duration,
      Started: age,
    },
  },
  {
    title: "Refreshes",
    note: "The 20 epochs that changed last.",
    empty: "No dataset has been published.",
    sql: `SELECT dataset, epoch, state, changed_at, row_count, load_ms, error_message
FROM system.epochs
ORDER BY changed_at DESC, dataset, epoch DESC
LIMIT 20`,
    columns: {
      Dataset: text,
      Epoch: count,
      State: badge,
      Since: age,
      Rows: count,
      "Load time": duration,
      Error: long,
    },
  },
  {
    title: "Rollups",
    note: "The 100 largest, after those that are not ready.",
    empty: "No dataset has a rollup.",
    sql: `SELECT dataset, name, origin, state, dimensions, row_count, file_bytes, missing_reason
FROM system.rollups
ORDER BY state = 'READY', file_bytes DESC
LIMIT 100`,
    columns: {
      Dataset: text,
      Name: text,
      Origin: text,
      State: badge,
      Dimensions: long,
      Rows: count,
      Size: bytes,
      Problem: long,
    },
  },
  {
    title: "Usage",
    note: "The 20 users with the most CPU time today and in the 6 days before.",
    empty: "No query has run.",
    sql: `SELECT user_name, sum(queries) AS queries, sum(cache_hits) AS cache_hits, sum(failed) AS failed,
  sum(cpu_ms) AS cpu_ms
FROM system.usage
WHERE day >= current_date - 6
GROUP BY user_name
ORDER BY cpu_ms DESC, user_name
LIMIT 20`,
    columns: { User: text, Queries: count, "Cache hits": count, Failed: count, CPU: duration },
  },
];

/** The rows of a section, or the message of an error. */
type Content = Row[] | string;

export function AdminPage({ client, report, me }: Requests & { me: Me }) {
  const [contents, setContents] = useState<Content[]>([]);
  const [round, setRound] = useState(0);

  useEffect(() => {
    const controller = new AbortController();
    async function load() {
      const found: Content[] = [];
      setContents([]);
      // The queries run one after another, so that the page occupies only one of the tenant's slots.
      for (const { sql } of SECTIONS) {
        try {
          found.push(recordsOf(await client.query({ sql }, controller.signal)));
        } catch (error) {
          if (controller.signal.aborted) return;
          found.push(report(error).detail);
        }
        setContents([...found]);
      }
    }
    if (me.is_admin) void load();
    return () => controller.abort();
  }, [round]);

  if (!me.is_admin) return <Placeholder icon="alert" title="This page requires the role admin" />;
  return (
    <>
      <div class="page-title">
        <h2>Tenant {me.tenant}</h2>
        <button type="button" class="button" onClick={() => setRound(round + 1)}>
          Reload
        </button>
      </div>
      {SECTIONS.map((section, index) => (
        <Report section={section} content={contents[index]} />
      ))}
    </>
  );
}

function Report({ section, content }: { section: Section; content?: Content }) {
  const { title, note, empty, sql, columns } = section;
  const formats = Object.values(columns);
  return (
    <section class="card report" aria-label={title} aria-busy={content === undefined}>
      <header>
        <div>
          <h3>{title}</h3>
          {typeof content === "object" && <small>{content.length ? note : empty}</small>}
        </div>
        {content === undefined ? (
          <Spinner />
        ) : (
          <a href={linkTo({ sql: `-- ${title}\n${sql}`, fields: [] })}>Open as a query</a>
        )}
      </header>
      {typeof content === "string" && (
        <p class="notice danger" role="alert">
          {content}
        </p>
      )}
      {typeof content === "object" && content.length > 0 && (
        <div tabIndex={0}>
          <table>
            <thead>
              <tr>
                {Object.entries(columns).map(([heading, format]) => (
                  <th class={format.class}>{heading}</th>
                ))}
              </tr>
            </thead>
            <tbody>
              {content.map((row) => (
                <tr>
                  {Object.values(row).slice(0, formats.length).map((value, index) => (
                    <td class={formats[index]!.class}>{value !== null && formats[index]!.show(value, row)}</td>
                  ))}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
    </section>
  );
}
