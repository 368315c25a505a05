#!/usr/bin/env bash
# MySQL 8.4.2: x IN (SELECT ...) between the computed columns of two derived tables.
#
# Guess: like any WHERE condition, IN can only remove rows from the outer table.
# Seen: the comparison is lost, and the result is the cross product of the two tables. EXISTS behaves alike.
# The same expressions give the right result without the derived tables, or with optimizer_switch = 'semijoin=off'.
# Output for 6 outer and 3 inner rows: "semijoin=on: 18 rows" and "semijoin=off: 3 rows". Needs micromamba.
set -euo pipefail
work=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null; wait; rm -rf "$work"' EXIT
micromamba create -y -q -p "$work/mysql" -c conda-forge mysql-server=8.4.2 mysql-client=8.4.2 >/dev/null
mysqld=("$work/mysql/bin/mysqld" --no-defaults "--user=$(id -un)" "--datadir=$work/data")
"${mysqld[@]}" --initialize-insecure 2>/dev/null
"${mysqld[@]}" "--socket=$work/socket" --skip-networking --mysqlx=0 2>/dev/null &
server=$!
run() { "$work/mysql/bin/mysql" --no-defaults "--socket=$work/socket" -u root -N -e "$1"; }
for _ in $(seq 120); do run 'SELECT 1' >/dev/null 2>&1 && break; sleep 0.5; done
run 'CREATE DATABASE d; USE d; CREATE TABLE a (k int); CREATE TABLE b (k int);
    INSERT INTO a VALUES (0), (1), (2), (3), (4), (5); INSERT INTO b VALUES (0), (1), (2); ANALYZE TABLE a, b' >/dev/null
seen=
for setting in semijoin=on semijoin=off; do
    rows=$(run "USE d; SET optimizer_switch = '$setting';
        SELECT count(*) FROM (SELECT k + 1 AS x FROM a) p WHERE x IN (SELECT x FROM (SELECT k + 1 AS x FROM b) q)")
    echo "$setting: $rows rows"
    seen+="$rows "
done
[ "$seen" = "18 3 " ]
