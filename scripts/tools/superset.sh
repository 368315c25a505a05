#!/bin/sh
# Installs Superset into $1/tools/superset as docs/how-to/tools/superset.md describes, and creates
# the empty metadata database that tests copy. About 1 GB.
set -eu
here=$(cd "$(dirname "$0")/../.." && pwd)
place=$(cd "$1" && pwd)/tools/superset
unset PYTHONPATH

install() { "$place/bin/python" -m pip install --quiet --disable-pip-version-check "$@"; }

if [ ! -f "$place/.done" ] || [ "$0" -nt "$place/.done" ]; then
    echo "superset: installing into $place" >&2
    # Superset 6.1 pins versions of NumPy and pandas that have no wheels for Python 3.14.
    [ -x "$place/bin/pip" ] || { python=$("$here/scripts/find_python.sh" 3.11) && "$python" -m venv "$place"; }
    # Superset imports rich and cachetools without declaring them, and fails with Flask-Caching 2.5.
    # With Flask-SQLAlchemy 3, SQL Lab overrides a query's own LIMIT.
    install apache-superset==6.1.0 psycopg2-binary rich cachetools "flask-caching<2.4" "flask-sqlalchemy<3" "flask<3"
    export SUPERSET_HOME="$place/home" SUPERSET_SECRET_KEY=only-for-tests
    rm -rf "$SUPERSET_HOME"
    {
        "$place/bin/superset" db upgrade &&
            "$place/bin/superset" fab create-admin --username admin --password admin \
                --firstname Ann --lastname Admin --email admin@example.com &&
            "$place/bin/superset" init
    } >"$place/setup.log" 2>&1 || { tail -n 30 "$place/setup.log" >&2; exit 1; }
    touch "$place/.done"
fi
install "$here/integrations/superset"
rm -rf "$here/integrations/superset/build" "$here"/integrations/superset/*.egg-info
"$place/bin/python" -m pip check
