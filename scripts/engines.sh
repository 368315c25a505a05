#!/bin/sh
# Installs the servers that `make engines` tests into $1/engines. Needs micromamba.
set -eu
target=$1/engines

log() { printf '%s\n' "engines: $*" >&2; }

install() {
    prefix=$target/$1
    program=$2
    shift 2
    [ ! -e "$prefix/$program" ] || return 0
    command -v micromamba >/dev/null 2>&1 || {
        log "micromamba is not installed; it is needed to install $* from conda-forge"
        exit 1
    }
    log "installing $* into $prefix"
    micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "$@" >/dev/null
}

mkdir -p "$target"
target=$(cd "$target" && pwd)
install trino opt/trino-server trino-server=434 openjdk=17
install mysql bin/mysqld mysql-server=8.4.2
