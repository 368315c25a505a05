#!/usr/bin/env bash
# After a write to a closed TLS peer fails, a read on another, healthy TLS socket raises that error.
#
# Guess: The healthy socket has no data, so its non-blocking read raises SSLWantReadError.
# Seen with Python 3.14.8: The failed write leaves its error in OpenSSL's queue, which belongs to the thread. The next operation that would block reports it. An event loop such as Dask's scheduler then closes the wrong connection.
# Output: before: SSLWantReadError | closed peer: BrokenPipeError | after: BrokenPipeError
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create --yes --quiet --prefix "$work/env" --channel conda-forge python=3.14.8 >/dev/null
env/bin/openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 \
    -subj /CN=example -addext subjectAltName=DNS:example -keyout key.pem -out certificate.pem 2>/dev/null
cat >probe.py <<'PYTHON'
import socket
import ssl
from contextlib import suppress


def connect():
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain("certificate.pem", "key.pem")
    calling = ssl.create_default_context(cafile="certificate.pem")
    left, right = socket.socketpair()
    left.setblocking(False)
    right.setblocking(False)
    server = serving.wrap_socket(left, server_side=True, do_handshake_on_connect=False)
    client = calling.wrap_socket(right, server_hostname="example", do_handshake_on_connect=False)
    for one in (client, server, client, server):
        with suppress(ssl.SSLWantReadError):
            one.do_handshake()
    return server, client


def outcome(label, call, argument):
    try:
        return f"{label}: {call(argument)}"
    except OSError as error:
        return f"{label}: {type(error).__name__}"


(healthy, open_peer), (broken, closed_peer) = connect(), connect()
closed_peer.close()
steps = ("before", healthy.recv, 1), ("closed peer", broken.send, b"x"), ("after", healthy.recv, 1)
print(" | ".join(outcome(*step) for step in steps))
PYTHON
seen=$(env/bin/python probe.py)
echo "$seen"
[ "$seen" = 'before: SSLWantReadError | closed peer: BrokenPipeError | after: BrokenPipeError' ]
