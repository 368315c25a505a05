#!/bin/sh
# Installs into VENV/tools/mysql: Debian's MariaDB Connector/J, conda-forge's MySQL 8, and clients
# from npm and PyPI.
set -eu
venv=$(cd "$1" && pwd)
mkdir -p "$venv/tools/mysql"
cd "$venv/tools/mysql"
[ -d node_modules/mysql2 ] || npm install --silent --no-audit --no-fund --prefix . mysql2@3
[ -d node_modules/drizzle-kit ] || npm install --silent --no-audit --no-fund --prefix . \
    @malloydata/malloy@0.0.431 @malloydata/db-mysql@0.0.431 @cubejs-backend/mysql-driver@1 \
    drizzle-kit@0.31 drizzle-orm@0.45
if [ ! -x python/bin/mycli ]; then
    "$venv/bin/python" -m venv python
    python/bin/pip install --quiet connectorx polars pyarrow 'mycli==2.30.*' 'harlequin-mysql==1.5.*'
fi
if [ ! -d java ]; then
    apt-get download libmariadb-java
    dpkg-deb --extract libmariadb-java*.deb java
    rm libmariadb-java*.deb
fi
if [ ! -d server ] && command -v micromamba >/dev/null 2>&1; then
    micromamba create -y -q -p "$PWD/server" -c conda-forge mysql-server=8 mysql-client=8
fi
