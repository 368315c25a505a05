"""The Dask preload script that starts the host agent in a nanny process.

If the agent cannot start, the process exits.

Usage: `dask worker --preload-nanny accel_dask.worker_plugin.preload_nanny`.
"""

from __future__ import annotations

import logging

from accel_dask.system import server_extra  # noqa: F401 - the import order matters
from accel_dask.system.access import warn_if_open
from accel_dask.system.dask_defaults import set_dask_defaults
from accel_dask.system.heap import share_one_arena
from accel_dask.system.priority import skip_final_gc
from accel_dask.system.tls_errors import isolate_tls_errors
from accel_dask.worker_plugin.plugin import HostNanny, set_up_nanny, tear_down_nanny

logger = logging.getLogger(__name__)

# This must run on import: the nanny copies the configuration for its worker before `dask_setup`.
set_dask_defaults()
isolate_tls_errors()


async def dask_setup(nanny: HostNanny) -> None:
    skip_final_gc()
    share_one_arena()
    await set_up_nanny(nanny)
    warn_if_open(nanny.listen_address, logger)


async def dask_teardown(nanny: HostNanny) -> None:
    await tear_down_nanny(nanny)
