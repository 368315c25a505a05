#!/bin/sh
# Usage: check_prose.sh VENV
#
# Checks spelling with codespell and terminology with Vale, in all files that Git does not ignore.
# Vale is slow to parse Python, so it skips files that have not changed since it last passed.
set -eu
PATH=$1/bin:$PATH
stamp=$1/.vale-passed

list_files() { git ls-files --cached --others --exclude-standard -- "$@"; }

# Filters a list of files: keeps those that exist and, if $1 is given, are newer than the file $1.
existing() {
    while read -r file; do
        if [ -f "$file" ] && { [ -z "${1:-}" ] || [ "$file" -nt "$1" ]; }; then echo "$file"; fi
    done
}

list_files | existing | xargs -d '\n' codespell

if ! command -v vale >/dev/null; then
    echo "Vale is not installed, so terminology was not checked." >&2
    [ "${CI:-}" != true ]
    exit
fi

since=
if [ -e "$stamp" ] && [ -z "$(find .vale .vale.ini -newer "$stamp")" ]; then since=$stamp; fi
touch "$stamp.new"
list_files '*.md' '*.py' | existing "$since" | xargs -d '\n' -r vale --output=line
mv "$stamp.new" "$stamp"
