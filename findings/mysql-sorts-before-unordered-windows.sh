#!/usr/bin/env bash
# MySQL 8.4.2: a query's ORDER BY is applied before its window functions, unless a window needs a sort.
#
# Guess: window functions are computed before ORDER BY, so ROW_NUMBER() OVER () numbers the rows as they are read.
# Seen: the rows are numbered in the order of the result. Adding an unrelated window with PARTITION BY changes the numbers.
# SQL leaves this order undefined, but running totals that rely on it change when they move to another engine.
# Output: "1 2 3" for the query alone, and "3 2 1" with the second window. Needs micromamba.
set -euo pipefail
work=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null; wait; rm -rf "$work"' EXIT
micromamba create -y -q -p "$work/mysql" -c conda-forge mysql-server=8.4.2 mysql-client=8.4.2 >/dev/null
mysqld=("$work/mysql/bin/mysqld" --no-defaults "--user=$(id -un)" "--datadir=$work/data")
"${mysqld[@]}" --initialize-insecure 2>/dev/null
"${mysqld[@]}" "--socket=$work/socket" --skip-networking --mysqlx=0 2>/dev/null &
server=$!
mysql=("$work/mysql/bin/mysql" --no-defaults -uroot "--socket=$work/socket" -N)
for _ in $(seq 120); do "${mysql[@]}" -e 'DO 1' 2>/dev/null && break; sleep 0.5; done
"${mysql[@]}" -e 'CREATE DATABASE d; CREATE TABLE d.t (a INT, g INT); INSERT INTO d.t VALUES (3, 0), (2, 0), (1, 0)'

numbers() { "${mysql[@]}" -e "SELECT ROW_NUMBER() OVER (), $1 FROM d.t ORDER BY a" | cut -f1 | xargs; }
seen="$(numbers a), $(numbers 'COUNT(*) OVER (PARTITION BY g)')"
echo "$seen"
[ "$seen" = "1 2 3, 3 2 1" ]
