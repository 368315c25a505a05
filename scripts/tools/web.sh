#!/bin/sh
# Checks the types of the TypeScript sources, and builds the pages that the browser tests load.
set -eu
"$1/bin/python" "$(dirname "$0")/../../web/bundle.py" --check
