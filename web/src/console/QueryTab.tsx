// One tab of the editor: the text, the fields of its parameters, the buttons and the result.
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Dataset } from "../shared/types";
import { Editor, type Excerpt } from "./editor";
import { type Outcome, OutcomePanel, type Requests, summaryOf } from "./Outcome";
import { type Draft, type Field, fieldsOf, linkTo, statementOf, TYPES } from "./parameters";
import { runStatement } from "./results";
import { SaveEndpoint } from "./SaveEndpoint";
import type { HistoryEntry } from "./Sidebar";
import { Icon, IconButton, Menu } from "./widgets";

const RUN_KEYS = /Mac|iP/.test(navigator.platform) ? "⌘ Enter" : "Ctrl Enter";

export interface Tab extends Draft {
  id: number;
  /** Whether the text came from a link, and has not been run since. */
  isFromLink?: boolean;
}

export interface TabControls {
  runAll(): void;
  insert(text: string): void;
  focus(): void;
}

export interface TabServices extends Requests {
  datasets: Dataset[] | null;
  isAdmin: boolean;
  onFinished(entry: HistoryEntry): void;
  onPreview(dataset: Dataset): void;
}

export function QueryTab(
  props: TabServices & {
    tab: Tab;
    /** The reference that receives the tab's controls, or null if the tab is hidden. */
    controls: { current: TabControls | null } | null;
    onChange(changes: Partial<Tab>): void;
  },
) {
  const { tab, controls, client, report, datasets } = props;
  const [outcome, setOutcome] = useState<Outcome>({ state: "idle" });
  const [link, setLink] = useState<{ url: string; isCopied: boolean } | null>(null);
  const editorParent = useRef<HTMLDivElement>(null);
  const editor = useRef<Editor | null>(null);
  const running = useRef<AbortController | null>(null);
  const fields = useMemo(() => fieldsOf(tab), [tab]);
  // The editor's callbacks outlive a rendering.
  const latest = useRef(props);
  latest.current = props;

  function change(changes: Partial<Tab>) {
    setLink(null);
    latest.current.onChange(changes);
  }

  /** Run a part of the text. `command` is put on a line before it. */
  async function run(command = "", excerpt: Excerpt = editor.current!.statement()) {
    if (!excerpt.sql.trim()) return editor.current!.focus();
    running.current?.abort();
    const { signal } = (running.current = new AbortController());
    const startedAt = Date.now();
    const progress = (rows: number) => {
      if (!signal.aborted) setOutcome({ state: "running", startedAt, rows });
    };
    editor.current!.clearError();
    change({ isFromLink: false });
    progress(0);
    let next: Outcome;
    try {
      const statement = statementOf({ ...latest.current.tab, sql: editor.current!.text() }, excerpt);
      if (command) statement.sql = `${command}\n${statement.sql}`;
      const result = await runStatement(client, statement, signal, progress);
      next = { state: "done", statement, result, startedAt, ms: Date.now() - startedAt };
    } catch (error) {
      if (signal.aborted) return;
      const problem = report(error);
      next = { state: "failed", problem, place: "" };
      const line = (problem.position?.line ?? 0) - (command ? 1 : 0);
      if (line > 0) {
        const position = { ...problem.position!, line };
        editor.current!.markError(excerpt, position);
        next.place = editor.current!.locate(excerpt, position);
      }
    }
    if (signal.aborted) return;
    running.current = null;
    setOutcome(next);
    const failed = next.state === "failed";
    props.onFinished({ sql: excerpt.sql, at: startedAt, summary: summaryOf(next), failed });
  }

  function cancel() {
    if (!running.current) return;
    running.current.abort();
    running.current = null;
    setOutcome({ state: "canceled" });
  }

  async function share() {
    const url = location.origin + location.pathname + location.search + linkTo(tab);
    try {
      await navigator.clipboard.writeText(url);
      setLink({ url, isCopied: true });
    } catch {
      setLink({ url, isCopied: false }); // The clipboard needs HTTPS or a loopback address.
    }
  }

  useLayoutEffect(() => {
    const onEdit = (sql: string) => change({ sql });
    const created = (editor.current = new Editor(editorParent.current!, tab.sql, run, onEdit));
    return () => {
      running.current?.abort();
      created.destroy();
    };
  }, []);

  useLayoutEffect(() => {
    if (!controls) return;
    controls.current = {
      runAll: () => void run("", { sql: editor.current!.text(), from: 0 }),
      insert: (text) => editor.current!.insert(text),
      focus: () => editor.current!.focus(),
    };
    const onKeyDown = (event: KeyboardEvent) => {
      if (event.defaultPrevented) return;
      if (event.key === "Escape") cancel();
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
        event.preventDefault();
        void run();
      }
    };
    document.addEventListener("keydown", onKeyDown);
    return () => document.removeEventListener("keydown", onKeyDown);
  }, [controls]);

  // Replacing the language closes the list of completions, so it happens only after a change.
  const schema = useMemo(
    () => JSON.stringify(datasets?.map(({ name, description, columns }) => [name, description, columns])),
    [datasets],
  );
  useEffect(() => editor.current!.setDatasets(datasets ?? []), [schema]);

  const setField = (field: Field) =>
    change({ fields: [...tab.fields.filter(({ name }) => name !== field.name), field] });
  const isRunning = outcome.state === "running";
  return (
    <div class="tab-panel" hidden={!controls}>
      {tab.isFromLink && (
        <p class="notice accent" role="note">
          This query came from a link, and has not run. Read it before you run it.
        </p>
      )}
      <section class="card query" aria-label="Query">
        <div class="editor" ref={editorParent} />
        {fields.length > 0 && (
          <div class="toolbar" role="group" aria-label="Parameters">
            {fields.map((field) => (
              <ParameterField key={field.name} field={field} onChange={setField} onEnter={run} />
            ))}
          </div>
        )}
        <div class="toolbar">
          <button
            type="button"
            class={isRunning ? "button run" : "button run primary"}
            aria-keyshortcuts={isRunning ? "Escape" : "Control+Enter"}
            onClick={() => (isRunning ? cancel() : run())}
          >
            <Icon name={isRunning ? "stop" : "play"} />
            {isRunning ? "Cancel" : "Run"}
          </button>
          <span class="hint" aria-hidden="true">
            <kbd>{isRunning ? "Esc" : RUN_KEYS}</kbd>
          </span>
          <Menu icon="clock" label="Explain">
            <button type="button" class="item" onClick={() => run("EXPLAIN")}>
              Show the plan <small>EXPLAIN</small>
            </button>
            <button type="button" class="item" onClick={() => run("EXPLAIN ANALYZE")}>
              Run and measure <small>EXPLAIN ANALYZE</small>
            </button>
          </Menu>
          {props.isAdmin && (
            <SaveEndpoint {...{ client, report }} statement={() => editor.current!.statement().sql} />
          )}
          <IconButton icon="link" label="Copy a link to the query" onClick={share} />
          <span class="summary" role="status">
            {summaryOf(outcome)}
          </span>
        </div>
        {link && (
          <p class="notice good" role="alert">
            {link.isCopied ? "Copied" : "Copy this link"}
            <input
              aria-label="Link"
              readOnly
              value={link.url}
              onFocus={(event) => event.currentTarget.select()}
            />
            <button type="button" class="link" onClick={() => setLink(null)}>
              Dismiss
            </button>
          </p>
        )}
      </section>
      <OutcomePanel
        {...{ outcome, client, report }}
        example={datasets?.find(({ state }) => state === "ready")}
        onPreview={props.onPreview}
      />
    </div>
  );
}

function ParameterField(props: { field: Field; onChange(field: Field): void; onEnter(): void }) {
  const { field, onChange } = props;
  return (
    <div class="parameter">
      <code>${field.name}</code>
      <input
        aria-label={`Value of $${field.name}`}
        value={field.text}
        onInput={(event) => onChange({ ...field, text: event.currentTarget.value })}
        onKeyDown={(event) => {
          if (event.key !== "Enter" || event.isComposing) return;
          event.preventDefault();
          props.onEnter();
        }}
      />
      <select
        aria-label={`Type of $${field.name}`}
        value={field.type}
        onChange={(event) => onChange({ ...field, type: event.currentTarget.value as Field["type"] })}
      >
        {Object.entries(TYPES).map(([type, label]) => (
          <option value={type}>{label}</option>
        ))}
      </select>
    </div>
  );
}
