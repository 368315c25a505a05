// Keeps the results of a set of tiles up to date, across lost connections and expired tokens.
import { ApiError, type Client, problemOf } from "../shared/client";
import type { DatasetVersion, Problem, Statement, Tile, Update, Value } from "../shared/types";

/** The results of all tiles. They always come from the same epochs. */
export interface Results {
  rows: Record<string, Value[][]>;
  datasets: DatasetVersion[];
}

export interface Listener {
  onResults(results: Results): void;
  /** If the problem is retryable, `follow` reconnects. Otherwise it returns. */
  onProblem(problem: Problem): void;
  /** The gateway has rejected the token, so the client must get a new one. */
  onRejectedToken(): void;
}

const MAX_DELAY_MS = 15_000;
/** How long a selection must stay unchanged before the page subscribes to it. */
const SETTLE_MS = 1000;

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/** Yield the results of one batch, unless the tiles have been loaded before, and then their changes. */
async function* updates(client: Client, tiles: Record<string, Tile>, signal: AbortSignal): AsyncGenerator<Update> {
  if (Object.values(tiles).some((tile) => !tile.version)) {
    const update: Update = { tiles: {}, datasets: [] };
    for await (const line of client.batch(tiles, signal)) {
      if ("error" in line) throw new ApiError(line.error);
      update.tiles[line.id] = line;
      update.datasets = line.datasets; // All tiles read the same dataset.
    }
    yield update;
    await sleep(SETTLE_MS);
  }
  // The versions in `tiles` make the gateway omit the results that the page already has.
  yield* client.subscribe(tiles, signal);
}

/** Load `tiles`, and follow their changes until `signal` is aborted. The listener is never called after that. */
export async function follow(
  client: Client,
  tiles: Record<string, Statement>,
  signal: AbortSignal,
  listener: Listener,
): Promise<void> {
  const known: Record<string, Tile> = structuredClone(tiles);
  let rows: Results["rows"] = {};
  let failures = 0;
  while (!signal.aborted) {
    let retryAfterMs = 0;
    try {
      for await (const update of updates(client, known, signal)) {
        if (signal.aborted) return;
        // Apply all of an update or none of it, so that the page never mixes two epochs.
        const changed = Object.entries(update.tiles).map(([id, result]) => {
          if ("error" in result) throw new ApiError(result.error);
          return { ...result, id };
        });
        rows = { ...rows };
        for (const tile of changed) {
          rows[tile.id] = tile.rows;
          known[tile.id]!.version = tile.version;
        }
        failures = 0;
        listener.onResults({ rows, datasets: update.datasets });
      }
    } catch (error) {
      if (signal.aborted) return;
      const problem = problemOf(error);
      if (problem.status === 401) {
        // A stream ends when its token expires. That is a problem only if the retry fails too.
        listener.onRejectedToken();
        if (failures > 0) listener.onProblem({ ...problem, retryable: true });
      } else {
        listener.onProblem(problem);
        if (!problem.retryable) return;
      }
      retryAfterMs = problem.retry_after_ms ?? 0;
    }
    // The random factor keeps all browsers from reconnecting at once after a gateway restarts.
    const delay = Math.min(500 * 2 ** failures++, MAX_DELAY_MS) * (0.5 + Math.random() / 2);
    await sleep(retryAfterMs + delay);
  }
}
