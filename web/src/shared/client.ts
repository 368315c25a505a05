// A client for the gateway's HTTP API.
import { createParser, type EventSourceMessage } from "eventsource-parser";
import type { BatchLine, Dataset, Me, Problem, QueryResult, Statement, Tile, Update } from "./types";

/** A failed request. If there was no complete response, the problem's status is 0. */
export class ApiError extends Error {
  constructor(readonly problem: Problem) {
    super(problem.detail);
  }
}

/** Return whether `error` is the result of aborting a request. */
export function isAbort(error: unknown): boolean {
  return error instanceof DOMException && error.name === "AbortError";
}

/** Describe any error that a request or the reading of its response has thrown. */
export function problemOf(error: unknown): Problem {
  if (error instanceof ApiError) return error.problem;
  return {
    title: "Connection failed",
    status: 0,
    detail: "The gateway sent no complete response. Check the connection, and try again.",
    code: "CONNECTION_FAILED",
    retryable: true,
  };
}

/** Throw the problem that `response` reports, unless the request succeeded. */
export async function checked(response: Response): Promise<Response> {
  if (response.ok) return response;
  const { status, headers } = response;
  if (headers.get("content-type")?.startsWith("application/problem+json")) {
    throw new ApiError(await response.json());
  }
  const detail = `The server responded with HTTP status ${status}. Check the proxy, if there is one.`;
  const retryable = status >= 500 || status === 429;
  throw new ApiError({ title: "Request failed", status, detail, code: "HTTP_ERROR", retryable });
}

export interface RequestOptions {
  /** A request with a body is a POST. */
  body?: unknown;
  accept?: string;
  /** Aborting a request cancels its query. */
  signal?: AbortSignal;
}

export class Client {
  /**
   * @param base The gateway's URL. The API's paths are resolved relative to it.
   * @param token A function that returns the bearer token. It is called for every request.
   */
  constructor(
    private readonly base: string,
    private readonly token: () => string | Promise<string>,
  ) {}

  /** Send a request to a relative path, such as `v1/me`. Throw `ApiError` if it is rejected. */
  async request(path: string, { body, accept, signal }: RequestOptions = {}): Promise<Response> {
    const headers: Record<string, string> = {
      authorization: `Bearer ${await this.token()}`,
      accept: accept ?? "application/json",
    };
    const init: RequestInit = { headers, signal, cache: "no-store" };
    if (body !== undefined) {
      headers["content-type"] = "application/json";
      Object.assign(init, { method: "POST", body: JSON.stringify(body) });
    }
    return checked(await fetch(new URL(path, this.base), init));
  }

  async query(statement: Statement, signal?: AbortSignal): Promise<QueryResult> {
    return (await this.request("v1/query", { body: statement, signal })).json();
  }

  /** Run `statements` on the same epochs, and yield each result or error when it is ready. */
  async *batch(statements: Record<string, Statement>, signal?: AbortSignal): AsyncGenerator<BatchLine> {
    const options = { body: { statements }, accept: "application/x-ndjson", signal };
    let rest = "";
    for await (const text of textOf(await this.request("v1/batch", options))) {
      const lines = (rest + text).split("\n");
      rest = lines.pop()!;
      for (const line of lines) yield JSON.parse(line);
    }
  }

  async me(signal?: AbortSignal): Promise<Me> {
    return (await this.request("v1/me", { signal })).json();
  }

  /** Return the datasets and views of all pages. */
  async datasets(signal?: AbortSignal): Promise<Dataset[]> {
    const datasets: Dataset[] = [];
    for (let path = "v1/datasets"; ; ) {
      const page = await (await this.request(path, { signal })).json();
      datasets.push(...page.datasets);
      if (page.next === null) return datasets;
      path = `v1/datasets?after=${encodeURIComponent(page.next)}`;
    }
  }

  /** Yield the updates of `tiles` until the stream ends. The caller must reconnect. */
  async *subscribe(tiles: Record<string, Tile>, signal?: AbortSignal): AsyncGenerator<Update> {
    const options = { body: { tiles }, accept: "text/event-stream", signal };
    const events: EventSourceMessage[] = [];
    const parser = createParser({ onEvent: (event) => events.push(event) });
    for await (const text of textOf(await this.request("v1/subscriptions", options))) {
      parser.feed(text);
      for (const { event, data } of events.splice(0)) {
        if (event === "error") throw new ApiError(JSON.parse(data));
        if (event === "update") yield JSON.parse(data);
      }
    }
  }
}

/** Yield the body of `response` as it arrives. Leaving the loop early closes the connection. */
export async function* textOf(response: Response): AsyncGenerator<string> {
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let part = await reader.read(); !part.done; part = await reader.read()) yield part.value;
  } finally {
    reader.cancel().catch(() => {}); // If the stream has failed, `read` has already thrown.
  }
}
