"""Checks step by step whether this process can reach a source, for `accel-dask source test`."""

from __future__ import annotations

import asyncio
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from accel_dask.connectors.file_formats import format_hint
from accel_dask.connectors.probe import Probe, ProbeStopped, Step
from accel_dask.connectors.registry import connector_of
from accel_dask.connectors.source_stores import objects_of
from accel_dask.errors import ConfigError, NotAcceleratable, SourceUnavailable
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.object_stores.copies import Copies, ObjectRef
from accel_dask.object_stores.options import is_remote

_PARQUET_MAGIC: Final = b"PAR1"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectivityResult:
    """The result of a connectivity check in one process."""

    steps: tuple[Step, ...]
    """The steps that ran. Only the last one can have failed."""
    file: ObjectRef | None = None
    """One of the source's data files, if any was found."""

    @property
    def is_ok(self) -> bool:
        return all(step.is_ok for step in self.steps)


def check_connectivity(dataset: Dataset, file: ObjectRef | None = None) -> ConnectivityResult:
    """Run the connector's connectivity checks, then read the footer of one data file.

    If `file` is given, skip the connector's checks and read only that file's footer. This is
    sufficient for hosts, which access only data files.
    """
    probe = Probe(dataset)
    with suppress(ProbeStopped):
        file = file or _find_file(probe)
        if file is not None:
            credentials = probe.connect_store(file.location)
            read = partial(_read_footer, probe.dataset, file)
            result = f"read the footer of {file.location}"
            probe.step("footer", read, lambda _: result, credentials)
    return ConnectivityResult(steps=tuple(probe.steps), file=file)


async def check_connectivity_async(
    dataset: Dataset, file: ObjectRef | None = None
) -> ConnectivityResult:
    """Run `check_connectivity` in a thread, so that it does not block the event loop."""
    return await asyncio.to_thread(check_connectivity, dataset, file)


def _find_file(probe: Probe) -> ObjectRef | None:
    try:
        connector = connector_of(probe.dataset)
    except ConfigError as error:
        probe.steps.append(Step(what="connector", told=str(error), is_ok=False))
        return None
    with connector.reporting_missing_packages(probe.dataset):
        file = connector.check_connectivity(probe)
    return None if file is None else ObjectRef(location=file.path, size_bytes=file.size_bytes)


def _read_footer(dataset: Dataset, file: ObjectRef) -> None:
    """Raise `AccelError` if the file is unreadable or is not a Parquet file."""
    if is_remote(file.location):
        with tempfile.TemporaryDirectory(prefix="accel-footer-") as directory:
            Copies(objects_of(dataset), Path(directory), only_footers=True).footers([file])
        return
    path = file.location.removeprefix("file://")
    try:
        with Path(path).open("rb") as opened:
            opened.seek(-len(_PARQUET_MAGIC), 2)
            end = opened.read()
    except OSError as error:
        raise SourceUnavailable(
            f"Cannot read {path} on this machine: {error.strerror}. The files must be available "
            "at the same path on every machine of the cluster."
        ) from error
    if end != _PARQUET_MAGIC:
        raise NotAcceleratable(
            f"{path} is not a Parquet file. Check that the source's location contains only "
            f"Parquet files.{format_hint([path])}"
        )
