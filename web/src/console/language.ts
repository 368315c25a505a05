// DuckDB's SQL for the editor: highlighting, completion and quoting.
import type { Completion, CompletionContext } from "@codemirror/autocomplete";
import { sql, SQLDialect } from "@codemirror/lang-sql";
import { syntaxTree } from "@codemirror/language";
import type { Extension } from "@codemirror/state";
import type { Dataset } from "../shared/types";

const KEYWORDS =
  "all analyze and anti any array as asc asof at between by case cast collate cross cube current " +
  "desc describe distinct else end escape except exclude exists explain false fetch filter first " +
  "following for from full glob group grouping having ilike in inner intersect interval into is " +
  "join last lateral left like limit natural not null nulls offset on or order outer over " +
  "partition pivot positional preceding qualify range recursive replace right rollup rows select " +
  "semi sets show similar some summarize table tablesample then to true try_cast unbounded union " +
  "unpivot using values when where window with within";
const OTHER_RESERVED_WORDS =
  "analyse asymmetric authorization binary both check collation column concurrently constraint " +
  "create default deferrable do foreign freeze grant initially isnull lambda leading notnull only " +
  "overlaps pivot_longer pivot_wider placing primary references returning symmetric trailing " +
  "unique unpack variadic verbose";
const TYPES =
  "bigint blob boolean date decimal double float hugeint integer json smallint struct time " +
  "timestamp timestamptz tinyint ubigint uuid varchar";
const FUNCTIONS =
  "abs any_value approx_count_distinct arg_max arg_min avg ceil coalesce concat contains corr " +
  "count date_diff date_part date_trunc dense_rank floor greatest lag lead least length list " +
  "lower max median min nullif quantile_cont rank regexp_extract regexp_matches round row_number " +
  "split_part starts_with stddev strftime string_agg strptime substring sum time_bucket trim " +
  "unnest upper";
const RESERVED = new Set(`${KEYWORDS} ${OTHER_RESERVED_WORDS}`.split(" "));
const DIALECT = SQLDialect.define({
  keywords: KEYWORDS,
  types: TYPES,
  doubleDollarQuotedStrings: true,
  caseInsensitiveIdentifiers: true,
});
const FUNCTION_OPTIONS = FUNCTIONS.split(" ").map((label) => ({ label, detail: "function" }));

/** Return `name` as an identifier, in quotes if it needs them. */
export function quoted(name: string): string {
  const isPlain = /^[a-z_]\w*$/i.test(name) && !RESERVED.has(name.toLowerCase());
  return isPlain ? name : `"${name.replaceAll('"', '""')}"`;
}

function option(named: Pick<Dataset, "name" | "description">, detail: string, boost: number): Completion {
  const { name, description } = named;
  return { label: name, apply: quoted(name), detail, boost, info: description || undefined };
}

/** Return the language support for a user who can see `datasets`. */
export function language(datasets: Dataset[]): Extension {
  const tables = datasets.map((dataset) => ({
    self: option(dataset, dataset.kind, 1),
    children: dataset.columns.map((column) => option(column, column.type, 2)),
  }));

  // The library completes a column only after the name or alias of its table.
  function unqualifiedNames(context: CompletionContext) {
    const word = context.matchBefore(/[\p{L}\p{N}_]*/u)!;
    const node = syntaxTree(context.state).resolveInner(context.pos, -1);
    if (/String|Comment|Quoted|Number/.test(node.name)) return null;
    if (context.matchBefore(/\.[\p{L}\p{N}_]*/u) || !(word.text || context.explicit)) return null;
    const words = new Set(context.state.doc.toString().toLowerCase().split(/[^\p{L}\p{N}_]+/u));
    const mentioned = tables.filter(({ self }) => words.has(self.label.toLowerCase()));
    const options = [...mentioned.flatMap(({ children }) => children), ...FUNCTION_OPTIONS];
    return { from: word.from, options };
  }

  const schema = Object.fromEntries(tables.map((table) => [table.self.label, table]));
  return [
    sql({ dialect: DIALECT, schema, upperCaseKeywords: true }),
    DIALECT.language.data.of({ autocomplete: unqualifiedNames }),
  ];
}
