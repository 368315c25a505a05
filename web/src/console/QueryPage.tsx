// The editor's tabs. Each tab has its own text, parameters and result.
import type { Ref } from "preact";
import { useImperativeHandle, useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Draft, linkedDraft, linkTo } from "./parameters";
import { QueryTab, type Tab, type TabControls, type TabServices } from "./QueryTab";
import { hrefOf, navigate, type Route } from "./router";
import { load, save } from "./storage";
import { IconButton } from "./widgets";

/** What the other parts of the console can do with the editor. Each method shows the page. */
export interface Queries {
  open(sql: string): void;
  run(sql: string): void;
  insert(text: string): void;
}

interface Tabs {
  tabs: Tab[];
  active: number;
}

const EMPTY: Draft = { sql: "", fields: [] };

/** Name a tab after its first comment, or else after the first table that it reads. */
function titleOf({ id, sql }: Tab): string {
  const match = /^\s*--[ \t]*(\S.*)/.exec(sql) ?? /\bFROM\s+"?([\p{L}_][\p{L}\p{N}_.]*)/iu.exec(sql);
  return match?.[1]!.slice(0, 60) ?? `Query ${id}`;
}

function withNewTab({ tabs }: Tabs, draft: Omit<Tab, "id">): Tabs {
  const id = Math.max(0, ...tabs.map((tab) => tab.id)) + 1;
  return { tabs: [...tabs, { ...draft, id }], active: id };
}

function withoutTab(state: Tabs, id: number): Tabs {
  const { tabs, active } = state.tabs.length > 1 ? state : withNewTab(state, EMPTY);
  const [index, rest] = [tabs.findIndex((tab) => tab.id === id), tabs.filter((tab) => tab.id !== id)];
  return { tabs: rest, active: active === id ? (rest[index] ?? rest.at(-1)!).id : active };
}

/** Activate a tab that has `draft`. A new tab replaces the active one only if that is empty. */
function withDraft(state: Tabs, draft: Omit<Tab, "id">): Tabs {
  const isSame = (tab: Tab) =>
    tab.sql === draft.sql && (!draft.fields.length || linkTo(tab) === linkTo(draft));
  const same = state.tabs.find(isSame);
  if (same) return { ...state, active: same.id };
  const isEmpty = state.tabs.some(({ id, sql }) => id === state.active && !sql);
  return isEmpty ? withoutTab(withNewTab(state, draft), state.active) : withNewTab(state, draft);
}

export function QueryPage(props: TabServices & { handle: Ref<Queries>; owner: string; route: Route }) {
  const { handle, owner, route, ...services } = props;
  const [state, setState] = useState(
    () => load<Tabs>("sessionStorage", `tabs.${owner}`) ?? withNewTab({ tabs: [], active: 0 }, EMPTY),
  );
  const controls = useRef<TabControls>(null);
  // An action for the active tab, which waits until that tab is in the document.
  const pending = useRef<((tab: TabControls) => void) | null>(null);
  const isVisible = route.page === "query";

  function show(sql: string | null, action: typeof pending.current) {
    if (sql !== null) setState((state) => withDraft(state, { sql, fields: [] }));
    pending.current = action;
    navigate(hrefOf(["query"]), isVisible);
  }

  useImperativeHandle(handle, () => ({
    open: (sql) => show(sql, null),
    run: (sql) => show(sql, (tab) => tab.runAll()),
    insert: (text) => show(null, (tab) => tab.insert(text)),
  }));

  useLayoutEffect(() => save("sessionStorage", `tabs.${owner}`, state), [state]);

  useLayoutEffect(() => {
    if (!isVisible) return;
    const draft = linkedDraft(route.fields);
    if (draft) {
      // Anyone can write a link, so its query runs only when the user says so.
      setState((state) => withDraft(state, { ...draft, isFromLink: true }));
      navigate(hrefOf(["query"]), true);
      return;
    }
    controls.current!.focus();
    pending.current?.(controls.current!);
    pending.current = null;
  }, [route, state.active]);

  const change = (id: number, changes: Partial<Tab>) =>
    setState(({ tabs, active }) => ({
      tabs: tabs.map((tab) => (tab.id === id ? { ...tab, ...changes } : tab)),
      active,
    }));
  return (
    <>
      <div class="tabs" role="group" aria-label="Tabs" hidden={!isVisible}>
        {state.tabs.map((tab) => (
          <div class="tab" key={tab.id}>
            <button
              type="button"
              aria-current={tab.id === state.active || undefined}
              onClick={() => setState({ ...state, active: tab.id })}
            >
              {titleOf(tab)}
            </button>
            <IconButton
              icon="close"
              label={`Close ${titleOf(tab)}`}
              onClick={() => setState(withoutTab(state, tab.id))}
            />
          </div>
        ))}
        <IconButton icon="plus" label="New tab" onClick={() => setState(withNewTab(state, EMPTY))} />
      </div>
      {state.tabs.map((tab) => (
        <QueryTab
          key={tab.id}
          tab={tab}
          controls={isVisible && tab.id === state.active ? controls : null}
          onChange={(changes) => change(tab.id, changes)}
          {...services}
        />
      ))}
    </>
  );
}
