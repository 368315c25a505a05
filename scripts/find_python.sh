#!/bin/sh
# Usage: find_python.sh VERSION
#
# Prints the path of a Python interpreter with the given version, such as 3.14. If the machine has
# none, installs one into .python/ with micromamba.
set -eu
wanted=$1
place=$(cd "$(dirname "$0")/.." && pwd)/.python/$wanted

for one in "python$wanted" python3 "$place/bin/python" "$(uv python find "$wanted" 2>/dev/null)"; do
    case $("$one" --version 2>/dev/null) in
    "Python $wanted."*) exec "$one" -c 'import sys; print(sys.executable)' ;;
    esac
done

if ! command -v micromamba >/dev/null; then
    echo "setup: Python $wanted is needed, but python$wanted is not on PATH." >&2
    echo "setup: Install it, for example with: uv python install $wanted" >&2
    exit 1
fi
echo "setup: installing Python $wanted from conda-forge into $place" >&2
micromamba create -y -q -p "$place" -c conda-forge "python=$wanted" >&2
echo "$place/bin/python"
