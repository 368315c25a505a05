#!/usr/bin/env bash
# A session accepts use_query_cache but caches no result: chdb 4.5.1 with chdb-core 26.11.1.
#
# Guess: as in a ClickHouse server, a query with use_query_cache = 1 stores its result in the query cache.
# Seen: the query succeeds without a warning, but system.query_cache stays empty, because the size of the cache is 0 bytes.
# A benchmark that enables this setting in chdb therefore measures ClickHouse without its query cache.
# Output: 0 entries and a size of 0, as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" chdb==4.5.1 chdb-core==26.11.1
cat >"$work/probe.py" <<'PYTHON'
from chdb import session

database = session.Session()
for _ in range(2):
    database.query("SELECT sum(x) FROM (SELECT 1 AS x) SETTINGS use_query_cache = 1")
for sql in (
    "SELECT count() FROM system.query_cache",
    "SELECT value FROM system.server_settings WHERE name = 'query_cache.max_size_in_bytes'",
):
    print(str(database.query(sql, "TabSeparated")).strip())
PYTHON
seen=$(cd "$work" && PYTHONPATH=$work/packages python3 probe.py | paste -s -d '|')
echo "$seen"
[ "$seen" = "0|0" ]
