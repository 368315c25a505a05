#!/bin/sh
# Usage: lock.sh VENV [OPTION...]
#
# Resolves all extras of pyproject.toml for every supported Python and writes requirements.lock.
# Existing pins stay unless an option of `uv pip compile` such as --upgrade releases them.
set -eu
venv=$1
shift
scripts/setup.sh "$venv"
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --constraint requirements.lock uv
"$venv/bin/uv" pip compile pyproject.toml --all-extras --universal --python-version 3.14 \
    --no-annotate --system-certs --quiet --custom-compile-command "make lock" \
    --output-file requirements.lock "$@"
git --no-pager diff --stat -- requirements.lock 2>/dev/null || true
