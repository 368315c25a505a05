// The parameters of a query: their placeholders, their fields, and links that contain both.
import { ApiError } from "../shared/client";
import type { Statement, Value } from "../shared/types";
import type { Excerpt } from "./editor";
import { hrefOf } from "./router";

export const TYPES = { text: "Text", number: "Number", json: "JSON" } as const;

/** What the user has entered for one parameter. */
export interface Field {
  /** The parameter's name in lower case, or its number. */
  name: string;
  type: keyof typeof TYPES;
  text: string;
}

export interface Draft {
  sql: string;
  fields: Field[];
}

interface Placeholder {
  name: string;
  style: "?" | "$1" | "$name";
  from: number;
}

const TOKEN = new RegExp(
  [
    /--.*|\/\*/u, // comments
    /[eE]'(?:[^'\\]|\\[^]|'')*'?|'[^']*'?|"[^"]*"?/u, // strings and quoted names
    /[\p{L}_][\p{L}\p{N}_$]*/u, // words, which can contain $
    /[$?](?<number>\d+)|\$(?<name>[\p{L}_][\p{L}\p{N}_]*)|\?/u,
  ]
    .map(({ source }) => source)
    .join("|"),
  "gu",
);

/** Return the end of the block comment that starts at `from`. Such comments can be nested. */
function endOfComment(sql: string, from: number): number {
  let depth = 0;
  for (const { 0: mark, index } of sql.slice(from).matchAll(/\/\*|\*\//g)) {
    if ((depth += mark === "/*" ? 1 : -1) === 0) return from + index + 2;
  }
  return sql.length;
}

function placeholders(sql: string): Placeholder[] {
  const found: Placeholder[] = [];
  for (let match; (match = TOKEN.exec(sql)); ) {
    const [{ name, number }, from] = [match.groups!, match.index];
    if (name) found.push({ name: name.toLowerCase(), style: "$name", from });
    else if (number) found.push({ name: String(Number(number)), style: "$1", from });
    else if (match[0] === "?") found.push({ name: String(found.length + 1), style: "?", from });
    else if (match[0] === "/*") TOKEN.lastIndex = endOfComment(sql, from);
  }
  return found;
}

const fieldOf = ({ fields }: Draft, name: string): Field =>
  fields.find((one) => one.name === name) ?? { name, type: "text", text: "" };

/** Return a field for each parameter of `draft`, in the order of their first use. */
export function fieldsOf(draft: Draft): Field[] {
  const names = new Set(placeholders(draft.sql).map(({ name }) => name));
  return [...names].map((name) => fieldOf(draft, name));
}

function invalid({ name }: Field, fault: string): ApiError {
  const [title, detail] = ["Invalid parameter", `The parameter $${name} ${fault}`];
  return new ApiError({ title, status: 400, detail, code: "INVALID_REQUEST", retryable: false });
}

function valueOf(field: Field): Value {
  const { type, text } = field;
  if (!text) throw invalid(field, 'has no value. For an empty string, choose JSON and enter "".');
  if (type === "text") return text;
  let value: Value;
  try {
    value = type === "json" ? JSON.parse(text) : Number(text.trim() || NaN);
  } catch {
    throw invalid(field, 'is not valid JSON. Enter a value such as true, null or ["a", "b"].');
  }
  if (Number.isNaN(value)) throw invalid(field, "is not a number. Correct it, or choose Text.");
  if ([value].flat().some((one) => typeof one === "number" && Math.abs(one) >= 2 ** 53)) {
    throw invalid(field, "would be rounded, because it is 2^53 or more. Pass it as text.");
  }
  return value;
}

/** Return a part of `draft` with the values of its parameters. Throw if a value is invalid. */
export function statementOf(draft: Draft, { sql, from }: Excerpt): Statement {
  const used = placeholders(draft.sql).filter((one) => one.from >= from && one.from < from + sql.length);
  if (!used.length) return { sql };
  const values = used.map(({ name }) => [name, valueOf(fieldOf(draft, name))] as const);
  const byName = Object.fromEntries(values);
  if (used[0]!.style === "$name") return { sql, parameters: byName };
  // An object lists integer keys in ascending order. The gateway reports a gap in the numbers.
  return { sql, parameters: Object.values(byName) };
}

/** Return the route that opens `draft` in the editor. */
export function linkTo(draft: Draft): string {
  const values = fieldsOf(draft).map(({ name, type, text }) => [`${type}.${name}`, text]);
  return hrefOf(["query"], new URLSearchParams([["sql", draft.sql], ...values]));
}

/** Return the draft in the fields of a link, or null if there is none. */
export function linkedDraft(link: URLSearchParams): Draft | null {
  const sql = link.get("sql")?.replace(/\r\n?/g, "\n");
  const fields = [...link].flatMap(([key, text]) => {
    const [type = "", name = ""] = key.toLowerCase().split(".");
    return Object.hasOwn(TYPES, type) ? { name, type: type as Field["type"], text } : [];
  });
  return sql ? { sql, fields } : null;
}
