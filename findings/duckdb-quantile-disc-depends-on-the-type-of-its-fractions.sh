#!/usr/bin/env bash
# The type of its fractions changes the result and the speed of quantile_disc: DuckDB 2.0.1.
#
# Guess: a fraction selects the same row, in the same time, whether it is a DECIMAL or a DOUBLE.
# Seen: the row number is computed exactly for a DECIMAL. A DOUBLE that exceeds a row's own fraction
# by less than about 1e-15 still selects that row, so the two types can select different rows. If a
# statement has both calls, DuckDB takes them for equal, and the first one decides for both. The
# exact arithmetic is slow: with 50 fractions and groups of ten rows, the statement takes several
# times as long with DECIMAL fractions.
# Output: 6, 5, 6 6, 5 5, more than 2 times slower
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(cd "$work" && python3 - <<'PYTHON'
import time

import duckdb

database = duckdb.connect(config={"threads": 1})
decimal, double = (f"quantile_disc(x, 0.5000000000000005{suffix})" for suffix in ("", "e0"))
for calls in ([decimal], [double], [decimal, double], [double, decimal]):
    row = database.execute(f"SELECT {', '.join(calls)} FROM range(1, 11) r(x)").fetchone()
    print(*row, end=", ")
database.execute("CREATE TABLE t AS SELECT i // 10 AS g, random() AS x FROM range(300000) r(i)")


def run(kind):
    fractions = f"CAST({[n / 50 for n in range(50)]} AS {kind}[])"
    groups = f"SELECT quantile_disc(x, {fractions}) AS q FROM t GROUP BY g"
    started = time.process_time()
    database.execute(f"SELECT sum(q[25]) FROM ({groups})").fetchall()
    return time.process_time() - started


exact, rounded = (min(map(run, [kind] * 3)) for kind in ("DECIMAL(18, 17)", "DOUBLE"))
print("more than 2 times slower" if exact > 2 * rounded else f"{exact / rounded:.1f} times slower")
PYTHON
)
echo "$seen"
[ "$seen" = "6, 5, 6 6, 5 5, more than 2 times slower" ]
