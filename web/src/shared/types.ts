// The JSON bodies of the HTTP API. The gateway describes them at /openapi.json.

/** A value in a result. Decimals, large integers, NaN, dates and times arrive as strings. */
export type Value = null | boolean | number | string | Value[] | { [key: string]: Value };

export interface Statement {
  sql: string;
  parameters?: Value[] | Record<string, Value>;
}

export interface Column {
  name: string;
  /** The name of the type in DuckDB's SQL, such as `BIGINT` or `DECIMAL(12,2)`. */
  type: string;
}

export interface Table {
  columns: Column[];
  rows: Value[][];
  row_count: number;
}

export interface DatasetVersion {
  dataset: string;
  epoch: number;
  data_as_of: string | null;
}

export interface ResultSource {
  kind: "cache" | "rollup" | "scan" | "cold" | "fallback" | "gateway";
  reason: string;
}

export interface QueryResult extends Table {
  datasets: DatasetVersion[];
  /** It is null for a user with restricted access. */
  source: ResultSource | null;
}

/** A range in a statement. Lines and columns start at 1, and columns count code points. */
export interface Position {
  line: number;
  column: number;
  length: number;
}

export interface Problem {
  title: string;
  status: number;
  detail: string;
  code: string;
  retryable: boolean;
  query_id?: string;
  retry_after_ms?: number;
  position?: Position | null;
}

export interface Me {
  user: string;
  tenant: string;
  roles: string[];
  is_admin: boolean;
}

export interface Dataset {
  name: string;
  kind: "dataset" | "view";
  description?: string | null;
  columns: (Column & { nullable: boolean; description?: string | null })[];
  state: "ready" | "loading" | "failed" | "unpublished" | null;
  epoch: number | null;
  data_as_of: string | null;
  stale_seconds: number | null;
  rows: number | null;
}

/** The result or the error of one statement of a batch. */
export type BatchLine = { id: string } & ((QueryResult & { query_id: string; version: string }) | { error: Problem });

export interface Tile extends Statement {
  /** The version of the tile's result that the client already has. */
  version?: string;
}

export type TileResult = (Table & { version: string }) | { error: Problem };

export interface Update {
  datasets: DatasetVersion[];
  tiles: Record<string, TileResult>;
}
