#!/bin/sh
# Usage: check_prose.sh VENV [PATH...]
#
# Checks spelling with codespell and terminology with Vale, in the files that Git does not ignore.
set -eu
PATH=$1/bin:$PATH
shift

git ls-files -z --cached --others --exclude-standard -- "$@" | xargs -0 -r codespell

if command -v vale >/dev/null; then
    git ls-files -z --cached --others --exclude-standard -- "$@" | grep -zE '\.(md|py)$' |
        xargs -0 -r vale --output=line
elif [ "${CI:-}" = true ]; then
    echo "Vale is not installed, and CI=true requires it." >&2
    exit 1
else
    echo "Vale is not installed, so terminology was not checked." >&2
fi
