"""Run the given roles, using the settings file in `ACCEL_CONFIG`.

`accel-dask serve` replaces itself with this program. The program supervises the roles' processes,
and starts each one by running itself again with `--process=NAME`.
"""

from __future__ import annotations

import argparse
import logging
import signal
import sys

from accel_dask.config import Role, load_settings
from accel_dask.errors import AccelError
from accel_dask.system.logs import configure_logging

log = logging.getLogger("accel_dask.service")


def main() -> int:
    """Run until a signal arrives. Return 1 if the roles cannot be started."""
    # SIGHUP requests a reload. An ignored signal stays ignored after `exec`, so SIGHUP cannot kill
    # the next program before that program has installed its handler.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: sys.exit(0))
    parser = argparse.ArgumentParser(prog="python -m accel_dask.service", description=__doc__)
    parser.add_argument("roles", nargs="*", type=Role, help="default: [serve] roles")
    parser.add_argument("--process", help="run only this process, such as etcd or gateway-1")
    options = parser.parse_args()
    try:
        settings = load_settings()
        configure_logging(settings.log, "serve")
        from accel_dask.system import server_extra  # noqa: F401, I001 - must be imported first
        from accel_dask.service import launch

        if options.process:
            launch.become(options.process, settings)
        return launch.serve(options.roles or settings.serve.roles, settings)
    except AccelError as error:
        log.error("%s", error)
        return 1


if __name__ == "__main__":
    sys.exit(main())
