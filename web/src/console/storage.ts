// JSON values in the browser's storage, which can be disabled or full.

type Area = "localStorage" | "sessionStorage";

export function load<T>(area: Area, key: string): T | null {
  try {
    return JSON.parse(window[area].getItem(`accel-dask.${key}`) ?? "null");
  } catch {
    return null;
  }
}

/** Store `value`, or remove the key if `value` is null. */
export function save(area: Area, key: string, value: unknown): void {
  try {
    if (value === null) window[area].removeItem(`accel-dask.${key}`);
    else window[area].setItem(`accel-dask.${key}`, JSON.stringify(value));
  } catch {
    // The console also works without storage, until the page is reloaded.
  }
}
