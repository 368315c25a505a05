// Calls the application's own backend, which is accel_dask/demo/app/backend.py.
import { ApiError } from "../shared/client";

export interface Config {
  gateway: string;
  airlines: Record<string, string>;
  statements: Record<"totals" | "histogram" | "ranking" | "airports", string>;
}

const TIMEOUT_MS = 120_000;
const RENEWAL_MARGIN_MS = 30_000;

async function call<T>(method: "GET" | "POST", path: string): Promise<T> {
  const response = await fetch(path, { method, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);
  if (response?.ok) return response.json();
  const status = response?.status ?? 0;
  throw new ApiError({
    title: "The application's server failed",
    status,
    detail: (await response?.text()) || "The server did not respond. Check that the demo is still running.",
    code: "BACKEND_FAILED",
    retryable: status === 0 || status >= 500,
  });
}

export const loadConfig = () => call<Config>("GET", "api/config");

export const addNextDay = () => call<{ day: string }>("POST", "api/next-day");

/**
 * Provides the gateway's token for one airline, and renews the token before it expires.
 *
 * All requests share one token, because the gateway counts each new token as a login.
 */
export class Tokens {
  private token: Promise<string> | null = null;
  private renewAt = Infinity;

  constructor(private readonly carrier: string) {}

  get(): Promise<string> {
    if (Date.now() >= this.renewAt) this.discard();
    return (this.token ??= this.fetch());
  }

  /** Make the next request use a new token. */
  discard(): void {
    this.token = null;
    this.renewAt = Infinity;
  }

  private async fetch(): Promise<string> {
    try {
      const path = `api/token?carrier=${encodeURIComponent(this.carrier)}`;
      const { token, expires_in } = await call<{ token: string; expires_in: number }>("POST", path);
      // The lifetime is relative, so the browser's clock may differ from the server's.
      this.renewAt = Date.now() + 1000 * expires_in - RENEWAL_MARGIN_MS;
      return token;
    } catch (error) {
      this.discard();
      throw error;
    }
  }
}
