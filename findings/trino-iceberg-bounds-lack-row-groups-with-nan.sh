#!/bin/sh
# Iceberg's manifests have a lower and an upper bound for each column of each file; NaN does not count.
#
# Guess: a NaN among the values changes no bound, or takes both away.
# Seen: in a file of several row groups, Trino leaves out the whole row group that has the NaN. The bounds
# are then too tight, no number of NaNs is noted, and a filter skips a file that has matching rows: Trino's
# own WHERE finds none of them. A reader should trust a float's bounds only beside a number of NaNs.
#
# Output with Trino 434:
#     the manifest's upper bound is below the largest value: True
#     numbers of NaNs: {}
#     rows with f = 4999, by WHERE: 0, by a sum over all: 1
#
# Needs micromamba. Exits with 1 when that has changed.
set -eu
directory=$(mktemp -d)
trap 'kill "$(cat "$directory/data/var/run/launcher.pid")" 2>/dev/null || :; rm -rf "$directory"' EXIT
cd "$directory"
micromamba create -y -q -p "$directory/server" -c conda-forge 'trino-server=434' 'openjdk=17' >/dev/null
python3 -m venv venv
venv/bin/pip install --quiet 'trino==0.340.0'
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
mkdir -p etc/catalog plugin lake
ln -s "$directory/server/opt/trino-server/plugin/iceberg" plugin/
printf '%s\n' -Xmx2G -Djdk.attach.allowAttachSelf=true > etc/jvm.config
printf '%s\n' node.environment=see node.internal-address=127.0.0.1 node.bind-ip=127.0.0.1 > etc/node.properties
printf '%s\n' "http-server.http.port=$port" "discovery.uri=http://127.0.0.1:$port" "plugin.dir=$directory/plugin" > etc/config.properties
printf '%s\n' connector.name=iceberg iceberg.catalog.type=TESTING_FILE_METASTORE "hive.metastore.catalog.dir=file://$directory/lake" > etc/catalog/lake.properties
PATH="$directory/server/lib/jvm/bin:$PATH" python3 server/opt/trino-server/bin/launcher.py --etc-dir etc --data-dir data start >/dev/null
venv/bin/python - "$port" <<'PYTHON'
import sys
import time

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
for setting in "block_size = '8kB'", "page_size = '8kB'", "batch_size = 200":
    ask(f"SET SESSION lake.parquet_writer_{setting}")
ask("CREATE TABLE t AS SELECT if(x = 5000, nan(), x * 1e0) AS f FROM unnest(sequence(1, 5000)) u(x)")
[[upper, nans]] = ask('SELECT upper_bounds[1], nan_value_counts FROM "t$files"')
[[where]] = ask("SELECT count(*) FROM t WHERE f = 4999")
[[summed]] = ask("SELECT sum(if(f = 4999, 1, 0)) FROM t")
print("the manifest's upper bound is below the largest value:", float(upper) < 4999)
print("numbers of NaNs:", nans or {})
print(f"rows with f = 4999, by WHERE: {where}, by a sum over all: {summed}")
sys.exit(not (float(upper) < 4999 and not nans and (where, summed) == (0, 1)))
PYTHON
