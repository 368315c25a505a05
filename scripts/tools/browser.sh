#!/bin/sh
# Installs Playwright into the environment $1 and checks that Chromium is available.
set -eu
"$1/bin/python" -m pip install --quiet --disable-pip-version-check "playwright>=1.66.1"
command -v chromium >/dev/null 2>&1 && exit
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null 2>&1; then
    echo "browser: chromium was not found on PATH (Debian: apt install chromium)" >&2
    exit 1
fi
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends chromium fonts-dejavu-core >/dev/null
