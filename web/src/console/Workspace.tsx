// The page of a signed-in user.
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { problemOf } from "../shared/client";
import type { Dataset, Problem } from "../shared/types";
import { Editor } from "./editor";
import { quoted } from "./language";
import { type Outcome, OutcomePanel, summaryOf } from "./Outcome";
import { runStatement } from "./results";
import type { Session } from "./session";
import { DatasetList, type HistoryEntry, HistoryList } from "./Sidebar";
import { load, save } from "./storage";
import { Brand, Choice, Icon, IconButton, ThemeButton } from "./widgets";

const PANELS = ["Datasets", "History"] as const;
const REFRESH_MS = 30_000;
const MAX_HISTORY = 100;
const MAX_HISTORY_CHARACTERS = 20_000;
const EXPIRED = "Your token has expired or was revoked. Sign in again to continue with your query.";
const RUN_KEYS = /Mac|iP/.test(navigator.platform) ? "⌘ Enter" : "Ctrl Enter";

export function Workspace(props: { session: Session; onSignOut(notice?: string): void }) {
  const { client, me } = props.session;
  const owner = JSON.stringify([me.tenant, me.user]);
  const savedHistory = () => load<HistoryEntry[]>("localStorage", `history.${owner}`) ?? [];
  const [history, setHistory] = useState(savedHistory);
  const [datasets, setDatasets] = useState<Dataset[] | null>(null);
  const [datasetsProblem, setDatasetsProblem] = useState<Problem | null>(null);
  const [panel, setPanel] = useState<(typeof PANELS)[number]>("Datasets");
  const [isSidebarOpen, setSidebarOpen] = useState(false);
  const [outcome, setOutcome] = useState<Outcome>({ state: "idle" });
  const editorParent = useRef<HTMLDivElement>(null);
  const editor = useRef<Editor | null>(null);
  const running = useRef<AbortController | null>(null);

  /** Describe a failed request, and return to the sign-in page if the token was rejected. */
  function report(error: unknown): Problem {
    const problem = problemOf(error);
    if (problem.status === 401) props.onSignOut(EXPIRED);
    return problem;
  }

  function storeHistory(entries: HistoryEntry[]) {
    save("localStorage", `history.${owner}`, entries);
    setHistory(entries);
  }

  async function run() {
    const statement = editor.current!.statement();
    const { sql } = statement;
    if (!sql.trim()) return editor.current!.focus();
    running.current?.abort();
    const { signal } = (running.current = new AbortController());
    const startedAt = Date.now();
    const progress = (rows: number) => {
      if (!signal.aborted) setOutcome({ state: "running", startedAt, rows });
    };
    editor.current!.clearError();
    progress(0);
    let next: Outcome;
    try {
      const result = await runStatement(client, sql, signal, progress);
      next = { state: "done", sql, result, startedAt, ms: Date.now() - startedAt };
    } catch (error) {
      if (signal.aborted) return;
      const problem = report(error);
      if (problem.position) editor.current!.markError(statement, problem.position);
      const place = problem.position ? editor.current!.locate(statement, problem.position) : "";
      next = { state: "failed", problem, place };
    }
    if (signal.aborted) return;
    running.current = null;
    setOutcome(next);
    if (sql.length > MAX_HISTORY_CHARACTERS) return;
    const entry = { sql, at: startedAt, summary: summaryOf(next), failed: next.state === "failed" };
    // Another tab may have added entries.
    const others = savedHistory().filter((one) => one.sql !== sql);
    storeHistory([entry, ...others].slice(0, MAX_HISTORY));
  }

  function cancel() {
    if (!running.current) return;
    running.current.abort();
    running.current = null;
    setOutcome({ state: "canceled" });
  }

  function edit(change: (editor: Editor) => void) {
    change(editor.current!);
    setSidebarOpen(false);
    // On a narrow screen, the editor is hidden until the sidebar has closed.
    requestAnimationFrame(() => editor.current!.focus());
  }

  function preview({ name }: Dataset) {
    edit((editor) => editor.setText(`SELECT *\nFROM ${quoted(name)}\nLIMIT 100`));
    void run();
  }

  useLayoutEffect(() => {
    const draft = load<string>("sessionStorage", `draft.${owner}`) ?? "";
    const saveDraft = (text: string) => save("sessionStorage", `draft.${owner}`, text);
    const created = (editor.current = new Editor(editorParent.current!, draft, run, saveDraft));
    created.focus();
    const onKeyDown = (event: KeyboardEvent) => {
      if (event.defaultPrevented) return;
      if (event.key === "Escape") cancel();
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        void run();
      }
    };
    document.addEventListener("keydown", onKeyDown);
    return () => {
      document.removeEventListener("keydown", onKeyDown);
      running.current?.abort();
      created.destroy();
    };
  }, []);

  useEffect(() => {
    const controller = new AbortController();
    let knownSchema = "";
    async function refresh() {
      if (document.hidden) return;
      try {
        const found = await client.datasets(controller.signal);
        setDatasets(found);
        setDatasetsProblem(null);
        const schema = JSON.stringify(found.map(({ name, columns }) => [name, columns]));
        if (schema !== knownSchema) editor.current!.setDatasets(found);
        knownSchema = schema;
      } catch (error) {
        if (!controller.signal.aborted) setDatasetsProblem(report(error));
      }
    }
    void refresh();
    const timer = setInterval(refresh, REFRESH_MS);
    document.addEventListener("visibilitychange", refresh, { signal: controller.signal });
    return () => {
      clearInterval(timer);
      controller.abort();
    };
  }, []);

  const isRunning = outcome.state === "running";
  return (
    <div class="workspace" data-sidebar-open={isSidebarOpen ? "" : undefined}>
      <header class="top">
        <button
          type="button"
          class="icon-button sidebar-toggle"
          aria-label="Datasets and history"
          aria-expanded={isSidebarOpen}
          onClick={() => setSidebarOpen(!isSidebarOpen)}
        >
          <Icon name="menu" />
        </button>
        <Brand />
        <span class="identity" title={`Roles: ${me.roles.join(", ") || "none"}`}>
          <b>{me.user}</b> <span>in {me.tenant}</span>
        </span>
        <ThemeButton />
        <IconButton icon="exit" label="Sign out" onClick={() => props.onSignOut()} />
      </header>
      <aside class="sidebar" aria-label="Datasets and history">
        <Choice label="Sidebar" options={PANELS} value={panel} onChange={setPanel} />
        {panel === "Datasets" ? (
          <DatasetList
            datasets={datasets}
            problem={datasetsProblem}
            onPreview={preview}
            onInsert={(name) => edit((editor) => editor.insert(quoted(name)))}
          />
        ) : (
          <HistoryList
            entries={history}
            onOpen={(sql) => edit((editor) => editor.setText(sql))}
            onClear={() => storeHistory([])}
          />
        )}
      </aside>
      <main>
        <section class="card query" aria-label="Query">
          <div class="editor" ref={editorParent} />
          <div class="toolbar">
            <button
              type="button"
              class={isRunning ? "button run" : "button run primary"}
              aria-keyshortcuts={isRunning ? "Escape" : "Control+Enter"}
              onClick={isRunning ? cancel : run}
            >
              <Icon name={isRunning ? "stop" : "play"} />
              {isRunning ? "Cancel" : "Run"}
            </button>
            <span class="hint" aria-hidden="true">
              <kbd>{isRunning ? "Esc" : RUN_KEYS}</kbd>
            </span>
            <span class="summary" role="status">
              {summaryOf(outcome)}
            </span>
          </div>
        </section>
        <OutcomePanel
          outcome={outcome}
          client={client}
          report={report}
          example={datasets?.find(({ state }) => state === "ready")}
          onPreview={preview}
        />
      </main>
    </div>
  );
}
