#!/bin/sh
# Installs apache-arrow, the Arrow library for JavaScript, from npm into VENV/tools/arrow.
set -eu
[ -d "$1/tools/arrow/node_modules/apache-arrow" ] ||
    npm install --silent --no-audit --no-fund --prefix "$1/tools/arrow" apache-arrow@21.2.0
