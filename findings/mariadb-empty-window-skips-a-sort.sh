#!/usr/bin/env bash
# MariaDB 10.11.19: three window functions in one SELECT, one of them with an empty OVER ().
#
# Guess: the result of a window function does not depend on the other items of the select list.
# Seen: with count(*) OVER () beside two windows that need different sorts, sum(v) OVER (PARTITION BY k) treats
# every run of equal keys as a partition, as if the rows had not been sorted by k. Any two of the three are right.
# Output: "two windows: 6 9 6 9 6 9" and "three windows: 0 1 2 3 4 5". Needs Debian's mariadb-server-core and
# mariadb-client-core.
set -euo pipefail
PATH=$PATH:/usr/sbin
work=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null; wait; rm -rf "$work"' EXIT
options=(--no-defaults "--user=$(id -un)" "--datadir=$work/data")
mariadb-install-db "${options[@]}" --auth-root-authentication-method=normal >/dev/null 2>&1
mariadbd "${options[@]}" "--socket=$work/socket" --skip-networking 2>/dev/null &
server=$!
run() { mariadb --no-defaults "--socket=$work/socket" -u root -N -e "$1"; }
for _ in $(seq 120); do run 'SELECT 1' >/dev/null 2>&1 && break; sleep 0.5; done
run 'CREATE DATABASE d; CREATE TABLE d.t (v int, k int); INSERT INTO d.t VALUES (0, 0), (1, 1), (2, 0), (3, 1), (4, 0), (5, 1)'
sums() { run "SELECT v, sum(v) OVER (PARTITION BY k), $1 FROM d.t" | sort -n | cut -f 2 | xargs; }
two=$(sums 'sum(v) OVER (ORDER BY v)')
three=$(sums 'count(*) OVER (), sum(v) OVER (ORDER BY v)')
echo "two windows: $two"
echo "three windows: $three"
[ "$two" = "6 9 6 9 6 9" ] && [ "$three" = "0 1 2 3 4 5" ]
