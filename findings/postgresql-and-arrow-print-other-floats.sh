#!/bin/sh
# PostgreSQL and Arrow both print a float with the fewest digits that preserve it, but they disagree
# about some large values. Arrow accepts digits that lie exactly halfway between two floats, and
# PostgreSQL does not. psycopg parses a `real` as a double, so the two strings give different numbers.
#
# Guess: both print the same digits.
#
# Output with PostgreSQL 17.9 and pyarrow 26.0.1:
#     real 66538392: PostgreSQL 6.6538392e+07, Arrow 66538390
#     double precision 1e23: PostgreSQL 9.999999999999999e+22, Arrow 1e+23
#
# Needs micromamba. Exits with 1 if this behavior changes.
set -eu
directory=$(mktemp -d)
as_user=""
if [ "$(id -u)" = 0 ]; then # The server refuses to run as root.
    as_user="setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=$directory"
fi
trap '$as_user "$directory/pg/bin/pg_ctl" -D "$directory/own/data" -m immediate stop >/dev/null 2>&1 || :; rm -rf "$directory"' EXIT
micromamba create -y -q -p "$directory/pg" -c conda-forge 'postgresql=17.9' >/dev/null
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet 'pyarrow==26.0.1'
mkdir "$directory/own"
chmod 755 "$directory"
[ -z "$as_user" ] || chown 65534 "$directory/own"
cd "$directory/own"
$as_user "$directory/pg/bin/initdb" -D data -U me --auth=trust --no-sync >/dev/null
$as_user "$directory/pg/bin/pg_ctl" -D data -w -l log -o "-c listen_addresses='' -k $directory/own" start >/dev/null
printed=$("$directory/pg/bin/psql" -h "$directory/own" -U me -d postgres -Atc \
    'SELECT 66538392::real, 1e23::double precision')
"$directory/venv/bin/python" - "$printed" <<'PYTHON'
import sys

import pyarrow as pa

postgres = sys.argv[1].split("|")
values = [pa.array([66538392.0], pa.float32()), pa.array([1e23], pa.float64())]
arrow = [column.cast(pa.string())[0].as_py() for column in values]
for label, one, other in zip(["real 66538392", "double precision 1e23"], postgres, arrow):
    print(f"{label}: PostgreSQL {one}, Arrow {other}")
sys.exit(postgres + arrow != ["6.6538392e+07", "9.999999999999999e+22", "66538390", "1e+23"])
PYTHON
