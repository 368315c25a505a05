import { useEffect, useState } from "preact/hooks";
import type { Client } from "../../shared/client";
import type { Problem, Value } from "../../shared/types";

export interface Tile {
  sql: string;
  rows?: Value[][];
  error?: Problem;
}

export interface Batch {
  /** The results of the last complete batch. They all come from the same epochs. */
  tiles: Map<string, Tile>;
  /** Whether `tiles` belongs to the current statements. */
  isCurrent: boolean;
  /** The reason why the current batch failed as a whole. */
  problem?: Problem;
  ms?: number;
}

interface Options {
  client: Client;
  report(error: unknown): Problem;
  /** The statements run again when this value changes. */
  version: string;
  delayMs?: number;
}

/** Run `statements`, which maps keys to SQL, as one batch. A newer batch cancels the previous one. */
export function useBatch(statements: Map<string, string>, { client, report, version, delayMs = 0 }: Options): Batch {
  const entries = [...statements];
  const request = JSON.stringify([version, entries]);
  const [loaded, setLoaded] = useState<{ request?: string; tiles: Batch["tiles"]; ms?: number }>({ tiles: new Map() });
  const [failed, setFailed] = useState<{ request: string; problem: Problem }>();

  useEffect(() => {
    if (!entries.length) return;
    const controller = new AbortController();
    async function load() {
      const started = performance.now();
      const tiles = new Map<string, Tile>();
      try {
        const numbered = Object.fromEntries(entries.map(([, sql], index) => [index, { sql }]));
        for await (const line of client.batch(numbered, controller.signal)) {
          const [key, sql] = entries[Number(line.id)]!;
          tiles.set(key, "error" in line ? { sql, error: line.error } : { sql, rows: line.rows });
        }
        if (tiles.size < entries.length) throw new Error("The response is incomplete.");
        if (!controller.signal.aborted) setLoaded({ request, tiles, ms: performance.now() - started });
      } catch (error) {
        if (!controller.signal.aborted) setFailed({ request, problem: report(error) });
      }
    }
    setFailed(undefined);
    const timer = setTimeout(load, delayMs);
    return () => {
      clearTimeout(timer);
      controller.abort();
    };
  }, [request]);

  return { ...loaded, isCurrent: loaded.request === request, problem: failed?.request === request ? failed.problem : undefined };
}
