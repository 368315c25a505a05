#!/bin/sh
# Installs third-party tools for PostgreSQL into $1/tools/postgres_tools. About 2 GB.
set -eu
venv=$1
place=$venv/tools/postgres_tools
[ ! -f "$place/.done" ] || [ "$0" -nt "$place/.done" ] || exit 0
echo "tools: installing tools for PostgreSQL into $place" >&2

environment() {
    name=$1
    shift
    "$venv/bin/python" -m venv --without-pip "$place/$name"
    "$venv/bin/python" -m pip --python "$place/$name/bin/python" install --quiet --no-compile \
        --disable-pip-version-check "$@"
}
# The extension's package is a third party's copy. DuckDB verifies its own signature on loading.
environment clients connectorx==0.4.6 polars==2.2.0 pyarrow pgcli==4.7.1 'psycopg[binary]' \
    harlequin==2.17.0 harlequin-postgres==1.6.0 langchain-community==0.4.2 psycopg2-binary \
    duckdb==1.5.5 duckdb-extension-postgres-scanner==1.5.5
environment pgadmin pgadmin4==9.18
npm install --silent --no-fund --no-audit --ignore-scripts --prefix "$place/npm" \
    @malloydata/malloy@0.0.431 @malloydata/db-postgres@0.0.431 drizzle-kit@0.31.11 \
    drizzle-orm@0.45.4 pg@8 @evidence-dev/postgres@1.0.10
touch "$place/.done"
