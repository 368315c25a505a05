#!/bin/sh
# A Delta table with column mapping has `delta.columnMapping.mode` and a physical name for each column.
#
# Guess: where both are in the log, readers find the columns by these names.
# Seen: once the table also has a timestamp without zone, Trino writes a protocol that lists features, and
# lists only `timestampNtz`. Mapping is then not in force, but CREATE TABLE AS writes the physical names
# all the same. Trino reads the rows that it has just written as NULL, and raises no error.
#
# Output with Trino 434 (mode, reader version, reader features, files have physical names, id as read):
#     date: ('name', 2, None, True, 1)
#     timestamp(6): ('name', 3, ['timestampNtz'], True, None)
#
# Needs micromamba. Exits with 1 when that has changed.
set -eu
directory=$(mktemp -d)
trap 'kill "$(cat "$directory/data/var/run/launcher.pid")" 2>/dev/null || :; rm -rf "$directory"' EXIT
cd "$directory"
micromamba create -y -q -p "$directory/server" -c conda-forge 'trino-server=434' 'openjdk=17' >/dev/null
python3 -m venv venv
venv/bin/pip install --quiet 'trino==0.340.0' 'pyarrow==27.0.0'
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
mkdir -p etc/catalog plugin lake
ln -s "$directory/server/opt/trino-server/plugin/delta-lake" plugin/
printf '%s\n' -Xmx2G -Djdk.attach.allowAttachSelf=true > etc/jvm.config
printf '%s\n' node.environment=see node.internal-address=127.0.0.1 node.bind-ip=127.0.0.1 > etc/node.properties
printf '%s\n' "http-server.http.port=$port" "discovery.uri=http://127.0.0.1:$port" "plugin.dir=$directory/plugin" > etc/config.properties
printf '%s\n' connector.name=delta_lake hive.metastore=file "hive.metastore.catalog.dir=file://$directory/lake" > etc/catalog/lake.properties
PATH="$directory/server/lib/jvm/bin:$PATH" python3 server/opt/trino-server/bin/launcher.py --etc-dir etc --data-dir data start >/dev/null
venv/bin/python - "$port" <<'PYTHON'
import json
import sys
import time
from pathlib import Path

import pyarrow.parquet as pq
import trino

cursor = trino.dbapi.connect(host="127.0.0.1", port=sys.argv[1], user="me", catalog="lake", schema="s").cursor()


def ask(sql):
    return cursor.execute(sql).fetchall()


for _ in range(120):  # until the server has started and found itself
    try:
        ask("SELECT * FROM system.runtime.nodes, unnest(sequence(1, 2))")
        break
    except Exception:
        time.sleep(2)
ask("CREATE SCHEMA s")
seen = []
for name, kind in ("days", "date"), ("moments", "timestamp(6)"):
    rows = f"SELECT 1 AS id, CAST('2020-01-01' AS {kind}) AS seen"
    ask(f"CREATE TABLE {name} WITH (column_mapping_mode = 'NAME') AS {rows}")
    [log] = Path("lake").glob(f"s/{name}*/_delta_log/{0:020}.json")
    actions = {k: v for line in log.read_text().splitlines() for k, v in json.loads(line).items()}
    table, protocol = actions["metaData"], actions["protocol"]
    fields = json.loads(table["schemaString"])["fields"]
    physical = [field["metadata"]["delta.columnMapping.physicalName"] for field in fields]
    [[file, read]] = ask(f'SELECT "$path", id FROM {name}')
    seen.append((
        table["configuration"]["delta.columnMapping.mode"],
        protocol["minReaderVersion"],
        protocol.get("readerFeatures"),
        pq.read_schema(file).names == physical,
        read,
    ))
    print(f"{kind}: {seen[-1]}")
sys.exit(seen != [("name", 2, None, True, 1), ("name", 3, ["timestampNtz"], True, None)])
PYTHON
