#!/bin/sh
# Installs oidc-provider, a certified OpenID Connect provider, from npm into VENV/tools/oidc.
set -eu
[ -d "$1/tools/oidc/node_modules/oidc-provider" ] ||
    npm install --silent --no-audit --no-fund --prefix "$1/tools/oidc" oidc-provider@8.8.1
