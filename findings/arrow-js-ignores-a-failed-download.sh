#!/usr/bin/env bash
# In apache-arrow 21.2.0 for JavaScript, tableFromIPC(response) can return part of a table if the download fails.
#
# Guess: if the body of a response raises an error, tableFromIPC rejects with that error.
# Seen: the error is discarded. If it arrives within the metadata of a batch, the earlier batches are returned as the whole
# table. Within the body of a batch, the reader reports missing bytes. response.arrayBuffer() rejects in both cases.
# Output: in metadata: 1000 rows, buffered: download failed; in body: other error, buffered: download failed
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npm install --silent --no-audit --no-fund --prefix "$work" apache-arrow@21.2.0
cat >"$work/probe.mjs" <<'JS'
import { tableFromArrays, tableFromIPC, tableToIPC } from "apache-arrow";

const half = tableFromArrays({ n: new Int32Array(1000) });
const bytes = tableToIPC(half.concat(half));
const secondBatch = tableToIPC(half).length - 8;

function failingAfter(length) {
  const start = (stream) => stream.enqueue(bytes.slice(0, length));
  const pull = (stream) => stream.error(new Error("download failed"));
  return new Response(new ReadableStream({ start, pull }));
}

const outcome = (table) => table.then(
  ({ numRows }) => `${numRows} rows`,
  ({ message }) => (message === "download failed" ? message : "other error"),
);
const seen = [];
for (const [place, offset] of [["metadata", 40], ["body", 2000]]) {
  const streamed = await outcome(tableFromIPC(failingAfter(secondBatch + offset)));
  const buffered = await outcome(failingAfter(secondBatch + offset).arrayBuffer().then(tableFromIPC));
  seen.push(`in ${place}: ${streamed}, buffered: ${buffered}`);
}
console.log(seen.join("; "));
JS
seen=$(node "$work/probe.mjs")
echo "$seen"
[ "$seen" = "in metadata: 1000 rows, buffered: download failed; in body: other error, buffered: download failed" ]
