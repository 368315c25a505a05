// Keeps the results of a set of tiles up to date, across lost connections and expired tokens.
import { ApiError, type Client, problemOf } from "../shared/client";
import type { DatasetVersion, Problem, Tile, Value } from "../shared/types";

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

/** Subscribe to `tiles` until `signal` is aborted. The listener is never called after that. */
export async function follow(
  client: Client,
  tiles: Record<string, Tile>,
  signal: AbortSignal,
  listener: Listener,
): Promise<void> {
  const known = structuredClone(tiles);
  let rows: Results["rows"] = {};
  let failures = 0;
  while (!signal.aborted) {
    let retryAfterMs = 0;
    try {
      // After a reconnect, the versions in `known` make the gateway omit the unchanged tiles.
      for await (const update of client.subscribe(known, signal)) {
        if (signal.aborted) return;
        // Apply all of an update or none of it, so that the page never mixes two epochs.
        const changed = Object.entries(update.tiles).map(([id, result]) => {
          if ("error" in result) throw new ApiError(result.error);
          return { id, ...result };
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
    await new Promise((resolve) => setTimeout(resolve, retryAfterMs + delay));
  }
}
