"""`python -m flightsql_gateway`: one gateway, as the settings and the environment say.

Prints `READY <url>` when it serves. SIGTERM or SIGINT drains it and ends it.
"""

from __future__ import annotations

import argparse
import gc
import logging
import os
import signal
import sys
import threading
from dataclasses import replace

from accel_dask.config import load_settings
from accel_dask.errors import AccelError
from accel_dask.metastore.connect import open_store
from accel_dask.model.member import WireProtocol
from accel_dask.system.interruptible import wait_for_signal
from accel_dask.system.logs import log_no_signatures
from accel_dask.system.speedups import Speedup, is_on
from flightsql_gateway.app import DRAIN_SECONDS, GatewayApp
from flightsql_gateway.protocols.flight_sql import thread_state

log = logging.getLogger("flightsql_gateway")


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="flightsql_gateway", description=__doc__)
    parser.add_argument("--config", help="settings file (TOML); default: $ACCEL_CONFIG")
    parser.add_argument(
        "--protocol",
        type=WireProtocol,
        choices=list(WireProtocol),
        default=WireProtocol.FLIGHT_SQL,
        help="what clients speak",
    )
    parser.add_argument("--host", help="address to listen on")
    parser.add_argument("--port", type=int, help="port to listen on; 0: any free one")
    parser.add_argument("--metrics-port", type=int, help="port of Prometheus metrics; 0: none")
    parser.add_argument("--drain-seconds", type=float, default=DRAIN_SECONDS)
    parser.add_argument("--log-level", default="INFO")
    options = parser.parse_args(arguments)
    log_no_signatures()
    logging.basicConfig(
        level=options.log_level.upper(),
        format="%(asctime)s %(levelname)s %(name)s: %(message)s",
    )
    logging.getLogger("sqlglot").setLevel(logging.ERROR)
    # Flight sends the traceback of what a handler raises; there must be none to send.
    sys.tracebacklimit = 0
    if is_on(Speedup.SHORT_SWITCHES):
        # Many threads hand the interpreter to each other for a few microseconds of work each.
        sys.setswitchinterval(0.0005)
    stop = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    try:
        return _serve(options, stop)
    except AccelError as error:
        log.error("%s", error)
        return 1


def _use_calling_threads() -> None:
    """Have Flight's gRPC read and write sockets on the threads that wait for them, not on a pool of
    its own: a call of a millisecond then wakes half as many threads and takes two thirds of the
    time. What the operator has set for gRPC stays.

    To be called before the process uses Flight for the first time, and after the store has
    connected: the Python package grpcio reads the same variable when it is loaded, and then answers
    nothing.
    """
    os.environ.setdefault("GRPC_EXPERIMENTS", "-event_engine_client,-event_engine_listener")


def _serve(options: argparse.Namespace, stop: threading.Event) -> int:
    settings = load_settings(options.config)
    overrides = {
        name: value
        for name in ("host", "port", "metrics_port")
        if (value := getattr(options, name)) is not None
    }
    if "port" in overrides and options.protocol is not WireProtocol.FLIGHT_SQL:
        overrides[f"{options.protocol}_port"] = overrides.pop("port")
    store = open_store(settings.store, renews_apart=True)
    if is_on(Speedup.CALLING_THREADS):
        _use_calling_threads()
    if is_on(Speedup.THREAD_STATES):
        thread_state.allow_pinning()
    app = GatewayApp(replace(settings.gateway, **overrides), store, settings.web, options.protocol)
    try:
        url = app.start()
        if is_on(Speedup.FROZEN_OBJECTS):
            # What is there by now stays: a full collection that looks through all of it takes as
            # long as several queries.
            gc.collect()
            gc.freeze()
        print(f"READY {url}", flush=True)  # noqa: T201 - who started this waits for it
        wait_for_signal(stop)
        log.info("draining for at most %.0f s", options.drain_seconds)
    finally:
        is_drained = app.close(options.drain_seconds)
        store.close()
    if not is_drained:
        log.warning("queries were still running; they end here")
    logging.shutdown()
    # Flight's threads cannot be stopped otherwise; and Arrow waits for those that end with the
    # interpreter's lock held, which they want once more (see `thread_state`).
    os._exit(0)


if __name__ == "__main__":
    sys.exit(main())
