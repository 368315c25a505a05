#!/bin/sh
# Installs the programs with which tests/chaos/test_separate_hosts.py builds its network. Those
# tests need root, and are skipped for other users.
set -eu
[ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || exit 0
PATH=$PATH:/usr/sbin
missing=
for pair in ip:iproute2 nft:nftables haproxy:haproxy curl:curl; do
    command -v "${pair%:*}" >/dev/null || missing="$missing ${pair#*:}"
done
[ -n "$missing" ] || exit 0
echo "setup: installing$missing with apt" >&2
apt-get update -qq
# shellcheck disable=SC2086 # The names are separate arguments.
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing >/dev/null
case $missing in *haproxy*)
    # Debian starts the service at once, but the tests run their own.
    systemctl disable --now haproxy >/dev/null 2>&1 || true
    ;;
esac
