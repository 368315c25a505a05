#!/bin/sh
# Installs third-party Flight SQL clients into $1/tools/flight. Their pins conflict, so each client
# has its own environment.
set -eu
venv=$1
place=$venv/tools/flight
[ ! -f "$place/.done" ] || [ "$0" -nt "$place/.done" ] || exit 0
echo "tools: installing Flight SQL clients into $place" >&2

environment() {
    "$venv/bin/python" -m venv --without-pip "$place/$1"
    "$venv/bin/python" -m pip --python "$place/$1/bin/python" install --quiet --no-compile \
        --disable-pip-version-check "$2"
}
environment ibis ibis-gizmosql==1.1.1
environment dbt dbt-gizmosql==1.11.16
environment sqlalchemy sqlalchemy-gizmosql-adbc-dialect==0.0.27
npm install --silent --no-fund --no-audit --prefix "$place/npm" \
    @lakehouse-rs/flight-sql-client@0.0.10 @gizmodata/gizmosql-client@1.4.3 apache-arrow@21
touch "$place/.done"
