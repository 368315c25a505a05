// The routes of the console. They have the form `#/page/name?fields`, which a server never sees.
import { useLayoutEffect, useState } from "preact/hooks";

export interface Route {
  page: string;
  /** The rest of the path, such as the name of a dataset. It can be empty. */
  name: string;
  fields: URLSearchParams;
}

export function hrefOf(path: [page: string, name?: string], fields?: URLSearchParams): string {
  const query = fields?.toString();
  return `#/${path.map((part) => encodeURIComponent(part ?? "")).join("/")}${query ? `?${query}` : ""}`;
}

function currentRoute(): Route {
  const [, page, name = "", query] = /^#\/([^/?]*)\/?([^?]*)\??(.*)/.exec(location.hash) ?? [];
  const route = { page: page || "query", name, fields: new URLSearchParams(query) };
  try {
    return { ...route, name: decodeURIComponent(name) };
  } catch {
    return route; // The name has an invalid escape, so it matches nothing.
  }
}

/** Go to `href` at once. With `replace`, the browser's history gets no new entry. */
export function navigate(href: string, replace = href === location.hash): void {
  history[replace ? "replaceState" : "pushState"](null, "", href);
  dispatchEvent(new PopStateEvent("popstate"));
}

/** Return the current route. It is a new object after each navigation, even to the same URL. */
export function useRoute(): Route {
  const [route, setRoute] = useState(currentRoute);
  useLayoutEffect(() => {
    const update = () => setRoute(currentRoute());
    addEventListener("popstate", update);
    update(); // The effects of children run first, and may have navigated.
    return () => removeEventListener("popstate", update);
  }, []);
  return route;
}
