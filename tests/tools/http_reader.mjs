// Reads a query's result with fetch and apache-arrow, and prints what each reader found.
// Usage: node http_reader.mjs PACKAGES URL SQL
import { createRequire } from "node:module";

const [packages, url, sql] = process.argv.slice(2);
const { DataType, tableFromIPC, util } = createRequire(`${packages}/`)("apache-arrow");
const ARROW = "application/vnd.apache.arrow.stream";

function query(accept) {
  const headers = { accept, authorization: "Bearer secret-of-acme" };
  return fetch(`${url}/v1/query`, { method: "POST", headers, body: JSON.stringify({ sql }) });
}

// Returns a value in a form that JSON.stringify keeps exact.
function plain(value, type) {
  if (value === null) return null;
  if (DataType.isDecimal(type)) return `${util.bigNumToString(value)}e-${type.scale}`;
  if (DataType.isBinary(type)) return Buffer.from(value).toString("base64");
  if (DataType.isInterval(type)) return [...value];
  if (DataType.isMap(type)) return Object.fromEntries(value);
  if (DataType.isStruct(type)) {
    return Object.fromEntries(type.children.map((f) => [f.name, plain(value[f.name], f.type)]));
  }
  if (type.children?.length) return [...value].map((item) => plain(item, type.children[0].type));
  return typeof value === "bigint" || (DataType.isFloat(type) && !Number.isFinite(value))
    ? String(value)
    : value;
}

async function attempt(read) {
  try {
    return await read();
  } catch {
    return "error";
  }
}

async function columns(table) {
  const found = {};
  for (const { name, type } of table.schema.fields) {
    found[name] = await attempt(() => [...table.getChild(name)].map((one) => plain(one, type)));
  }
  return found;
}

// Keeps the bytes that arrived before a network error, as a careless client would.
async function received(response) {
  const chunks = [];
  await attempt(async () => {
    for await (const chunk of response.body) chunks.push(chunk);
  });
  return Buffer.concat(chunks);
}

const bytes = await received(await query(ARROW));
const found = {
  json: await attempt(async () => (await (await query("application/json")).json()).rows),
  csv: await attempt(async () => (await (await query("text/csv")).text()).length),
  arrow: await attempt(async () => columns(tableFromIPC(await (await query(ARROW)).arrayBuffer()))),
  savedBytes: bytes.length,
  savedRows: await attempt(() => tableFromIPC(bytes).numRows),
};
console.log(JSON.stringify(found));
