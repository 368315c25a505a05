#!/bin/sh
# Installs third-party Flight SQL clients into $1/tools/flight. Their pins conflict, so each client
# has its own environment.
set -eu
venv=$1
place=$venv/tools/flight
[ ! -f "$place/.done" ] || [ "$0" -nt "$place/.done" ] || exit 0
echo "tools: installing Flight SQL clients into $place" >&2

# Usage: environment NAME REQUIREMENT [PYTHON]
environment() {
    "${3:-$venv/bin/python}" -m venv --without-pip "$place/$1"
    "$venv/bin/python" -m pip --python "$place/$1/bin/python" install --quiet --no-compile \
        --disable-pip-version-check "$2"
}
environment ibis ibis-gizmosql==1.1.1
# dbt 1.11 does not start on Python 3.14, and installing dbt 1.12 downloads a program from GitHub.
older=$("$(dirname "$0")/../find_python.sh" 3.11)
environment dbt dbt-gizmosql==1.11.16 "$older"
environment sqlalchemy sqlalchemy-gizmosql-adbc-dialect==0.0.27
npm install --silent --no-fund --no-audit --prefix "$place/npm" \
    @lakehouse-rs/flight-sql-client@0.0.10 @gizmodata/gizmosql-client@1.4.3 apache-arrow@21
touch "$place/.done"
