// The shell of a signed-in user: the header, the sidebar, and the page that the route selects.
import { useEffect, useRef, useState } from "preact/hooks";
import { problemOf } from "../shared/client";
import type { Dataset, Problem } from "../shared/types";
import { AdminPage } from "./AdminPage";
import { Explore } from "./explore/Explore";
import { quoted } from "./language";
import { ProfilePage } from "./ProfilePage";
import { type Queries, QueryPage } from "./QueryPage";
import { hrefOf, type Route, useRoute } from "./router";
import type { Session } from "./session";
import { DatasetList, type HistoryEntry, HistoryList } from "./Sidebar";
import { load, save } from "./storage";
import { Brand, Choice, Icon, IconButton, Placeholder, ThemeButton } from "./widgets";

const PANELS = ["Datasets", "History"] as const;
const REFRESH_MS = 30_000;
const MAX_HISTORY = 100;
const MAX_HISTORY_CHARACTERS = 20_000;
const EXPIRED = "Your token has expired or was revoked. Sign in again to continue with your query.";

export function Workspace(props: { session: Session; onSignOut(notice?: string): void }) {
  const { client, me } = props.session;
  const owner = JSON.stringify([me.tenant, me.user]);
  const route = useRoute();
  const savedHistory = () => load<HistoryEntry[]>("localStorage", `history.${owner}`) ?? [];
  const [history, setHistory] = useState(savedHistory);
  const [datasets, setDatasets] = useState<Dataset[] | null>(null);
  const [datasetsProblem, setDatasetsProblem] = useState<Problem | null>(null);
  const [panel, setPanel] = useState<(typeof PANELS)[number]>("Datasets");
  // On a narrow screen, the sidebar hides the page until the next navigation.
  const [sidebarRoute, setSidebarRoute] = useState<Route | null>(null);
  const isSidebarOpen = sidebarRoute === route;
  const queries = useRef<Queries>(null);

  function report(error: unknown): Problem {
    const problem = problemOf(error);
    if (problem.status === 401) props.onSignOut(EXPIRED);
    return problem;
  }

  function storeHistory(entries: HistoryEntry[]) {
    save("localStorage", `history.${owner}`, entries);
    setHistory(entries);
  }

  function remember(entry: HistoryEntry) {
    if (entry.sql.length > MAX_HISTORY_CHARACTERS) return;
    // Another browser tab may have added entries.
    const others = savedHistory().filter((one) => one.sql !== entry.sql);
    storeHistory([entry, ...others].slice(0, MAX_HISTORY));
  }

  function preview({ name }: Dataset) {
    queries.current!.run(`SELECT *\nFROM ${quoted(name)}\nLIMIT 100`);
  }

  useEffect(() => {
    const controller = new AbortController();
    async function refresh() {
      if (document.hidden) return;
      try {
        setDatasets(await client.datasets(controller.signal));
        setDatasetsProblem(null);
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

  function currentPage() {
    switch (route.page) {
      case "query":
        return null; // It is always mounted, so that its tabs keep their results.
      case "explore":
        return (
          <Explore
            problem={datasetsProblem}
            onOpenSql={(sql) => queries.current!.open(sql)}
            {...{ client, report, datasets, route }}
          />
        );
      case "profile":
        return <ProfilePage key={route.name} name={route.name} {...{ client, report, datasets }} />;
      case "admin":
        return <AdminPage {...{ client, report, me }} />;
      default:
        return <Placeholder icon="search" title="This page does not exist" />;
    }
  }

  const link = (page: string, label: string) => (
    <a href={hrefOf([page])} aria-current={route.page === page ? "page" : undefined}>
      {label}
    </a>
  );
  return (
    <div class="workspace" data-sidebar-open={isSidebarOpen ? "" : undefined}>
      <header class="top">
        <button
          type="button"
          class="icon-button sidebar-toggle"
          aria-label="Datasets and history"
          aria-expanded={isSidebarOpen}
          onClick={() => setSidebarRoute(isSidebarOpen ? null : route)}
        >
          <Icon name="menu" />
        </button>
        <Brand />
        <nav aria-label="Pages">
          {link("query", "Query")}
          {link("explore", "Explore")}
          {me.is_admin && link("admin", "Administration")}
        </nav>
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
            onInsert={(name) => queries.current!.insert(quoted(name))}
          />
        ) : (
          <HistoryList
            entries={history}
            onOpen={(sql) => queries.current!.open(sql)}
            onClear={() => storeHistory([])}
          />
        )}
      </aside>
      <main>
        <QueryPage
          handle={queries}
          isAdmin={me.is_admin}
          onFinished={remember}
          onPreview={preview}
          {...{ client, report, datasets, owner, route }}
        />
        {currentPage()}
      </main>
    </div>
  );
}
