// Runs a statement for display, within limits, and downloads complete results.
import { type Client, textOf } from "../shared/client";
import type { Column, DatasetVersion, ResultSource, Statement, Value } from "../shared/types";

export const MAX_ROWS = 100_000;
export const MAX_CHARACTERS = 50_000_000;

export interface Result {
  columns: Column[];
  rows: Value[][];
  datasets: DatasetVersion[];
  source: ResultSource | null;
  /** Whether the statement has more rows than `rows`. */
  isTruncated: boolean;
  /** The header `x-accel-epochs`, which identifies the data that the statement read. */
  epochs: string | null;
}

/** Counts the rows of a JSON result as it arrives. Only a row is an array at depth 3. */
class RowCounter {
  rows = 0;
  private characters = 0;
  private depth = 0;
  private inString = false;
  private isEscaped = false;

  /** Return the index in `text` of the first row that exceeds a limit, or -1 if there is none. */
  feed(text: string): number {
    for (let index = 0; index < text.length; index++) {
      const character = text[index];
      if (this.isEscaped) this.isEscaped = false;
      else if (character === '"') this.inString = !this.inString;
      else if (this.inString) this.isEscaped = character === "\\";
      else if (character === "]" || character === "}") this.depth--;
      else if (character === "{") this.depth++;
      else if (character === "[" && ++this.depth === 3) {
        if (this.rows === MAX_ROWS || this.characters + index > MAX_CHARACTERS) return index;
        this.rows++;
      }
    }
    this.characters += text.length;
    return -1;
  }
}

/** Read the provenance from the headers, because a truncated body ends before it. */
function provenanceOf(headers: Headers): Pick<Result, "datasets" | "source"> {
  const kind = headers.get("x-accel-source") as ResultSource["kind"] | null;
  const epochs = headers.get("x-accel-epochs")?.matchAll(/([^,]+)@(\d+)/g) ?? [];
  return {
    datasets: [...epochs].map(([, dataset, epoch]) => ({
      dataset: dataset!,
      epoch: Number(epoch),
      data_as_of: headers.get("x-accel-data-as-of"),
    })),
    source: kind && { kind, reason: "" },
  };
}

/**
 * Run `statement`, and stop reading its result at the limits.
 *
 * A LIMIT clause would bound only the rows, and would change the statement's error positions and
 * its cache key.
 */
export async function runStatement(
  client: Client,
  statement: Statement,
  signal: AbortSignal,
  onProgress: (rows: number) => void,
): Promise<Result> {
  const response = await client.request("v1/query", { body: statement, signal });
  const [counter, epochs] = [new RowCounter(), response.headers.get("x-accel-epochs")];
  let body = "";
  for await (const text of textOf(response)) {
    const end = counter.feed(text);
    if (end >= 0) {
      body = (body + text.slice(0, end)).trimEnd();
      const start = JSON.parse(`${body.endsWith(",") ? body.slice(0, -1) : body}]}`);
      return { ...provenanceOf(response.headers), ...start, epochs, isTruncated: true };
    }
    body += text;
    onProgress(counter.rows);
  }
  return { ...JSON.parse(body), epochs, isTruncated: false };
}

/** Return the sentence of EXPLAIN on why `statement` reads no rollup, or "" if it has none. */
export async function whyNoRollup(client: Client, statement: Statement, signal: AbortSignal) {
  const { rows } = await client.query({ ...statement, sql: `EXPLAIN ${statement.sql}` }, signal);
  const line = rows.map(([text]) => String(text)).find((text) => text.startsWith("rollup: The "));
  return line?.slice("rollup: ".length) ?? "";
}

export const FORMATS = [
  { name: "CSV", extension: "csv", accept: "text/csv" },
  { name: "Parquet", extension: "parquet", accept: "application/vnd.apache.parquet" },
  { name: "Arrow", extension: "arrows", accept: "application/vnd.apache.arrow.stream" },
  { name: "JSON", extension: "json", accept: "application/json" },
] as const;
export type Format = (typeof FORMATS)[number];

/** Run `statement` again, and save its whole result. Return the epochs that the statement read. */
export async function download(
  client: Client,
  statement: Statement,
  { accept, extension }: Format,
  signal: AbortSignal,
): Promise<string | null> {
  const response = await client.request("v1/query", { body: statement, accept, signal });
  // `blob` throws if the response breaks off, so an incomplete file is never saved.
  const href = URL.createObjectURL(await response.blob());
  Object.assign(document.createElement("a"), { href, download: `result.${extension}` }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return response.headers.get("x-accel-epochs");
}
