// Formats values, counts and times for display.
import type { Value } from "./types";

export type TypeFamily = "number" | "time" | "boolean" | "nested" | "text";

/** Classify the name of a DuckDB type. The family `time` has dates and timestamps. */
export function familyOf(type: string): TypeFamily {
  if (/\]$|^(STRUCT|MAP|UNION)\(/.test(type)) return "nested";
  if (/^(U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|FLOAT|DOUBLE|DECIMAL)\b/.test(type)) return "number";
  if (/^(DATE|TIMESTAMP)/.test(type)) return "time";
  return type === "BOOLEAN" ? "boolean" : "text";
}

/** Return `value` as text, without rounding. Nested values are written as JSON. */
export function formatValue(value: Value): string {
  if (value === null) return "NULL";
  if (typeof value === "object") return JSON.stringify(value);
  return Object.is(value, -0) ? "-0" : String(value);
}

const WHOLE = new Intl.NumberFormat("en-US");
const COMPACT = new Intl.NumberFormat("en-US", { notation: "compact", maximumFractionDigits: 1 });
const AXIS = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 4 });
const RELATIVE = new Intl.RelativeTimeFormat("en-US");
const TIME = new Intl.DateTimeFormat("en-US", { dateStyle: "medium", timeStyle: "long" });

/** Format 1234567 as `1,234,567`. */
export const formatNumber = (value: number): string => WHOLE.format(value);

/** Format 1234567 as `1.2M`. */
export const formatCompact = (value: number): string => COMPACT.format(value);

/** Format a round number for an axis, as in `1.25M` or `0.005`. */
export function formatAxis(value: number): string {
  const size = Math.abs(value);
  return size >= 1e15 || (size > 0 && size < 1e-3) ? Number(value.toPrecision(4)).toExponential() : AXIS.format(value);
}

/** Format a count with its noun, as in `1 row` or `2,000 rows`. */
export function formatCount(count: number, noun: string): string {
  return `${formatNumber(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/** Format 1572864 as `1.5 MiB`. */
export function formatBytes(bytes: number): string {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const size = Math.round((bytes / 1024 ** power) * 10) / 10;
  return `${formatNumber(size)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function formatDuration(ms: number): string {
  return ms < 999.5 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}

/** Format an ISO string or a Unix time in milliseconds, in the user's time zone. */
export const formatTime = (time: string | number): string => TIME.format(new Date(time));

/** Describe how long ago `time` was, as in `5 minutes ago`. */
export function formatAge(time: string | number, now = Date.now()): string {
  const seconds = (now - new Date(time).getTime()) / 1000;
  for (const [unit, size] of [["day", 86400], ["hour", 3600], ["minute", 60]] as const) {
    if (seconds >= size) return RELATIVE.format(-Math.floor(seconds / size), unit);
  }
  return "just now";
}
