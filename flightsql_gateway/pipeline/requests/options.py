"""What a client says of one call in its headers: its own limits, the epochs or the one shard that
it must read, whether an engine may be asked, and a name to cancel it by.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.serving.shard_ref import ShardRef
from flightsql_gateway.pipeline.requests.limits import PREFIX, RequestedLimits, read_limits
from flightsql_gateway.routing.pins import Pins

EPOCHS: Final = "x-accel-epochs"
"""Epochs that the call must read, as in `flights@12,airlines@3`; else `EPOCH_RETIRED`."""
SHARD: Final = "x-accel-shard"
"""The one shard that the call reads, as in `flights@12/<shard id>`; `accel.shards` lists them."""
FALLBACK: Final = "x-accel-fallback"
"""`forbid`: no OLAP engine is asked. `allow`, the default: the dataset's policy says."""
REQUEST: Final = "x-accel-request"
"""A name for the call, 8 to 64 letters, digits or dashes: to cancel it or find its receipt by."""
_PIN: Final = re.compile(r"([^@,]{1,200})@(\d{1,18})")
_SHARD: Final = re.compile(r"([^@,]{1,200})@(\d{1,18})/([0-9A-Za-z]{1,64})")
_NAME: Final = re.compile(r"[0-9A-Za-z-]{8,64}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """What a client says of one call."""

    limits: RequestedLimits = ()
    pins: Pins = ()
    """Epochs that it must read."""
    shard: ShardRef | None = None
    """The one shard of its dataset that it is narrowed to. It has its dataset's pin, too."""
    may_fall_back: bool = True
    """Whether the engine behind memory may be asked."""
    name: str = ""
    """What its user can cancel it by."""


DEFAULTS: Final = Options()


def read_options(headers: Mapping[str, Iterable[str]], tenant: str) -> Options:
    """The options in a call's headers, whose names are in lower case.

    Raises:
        InvalidQuery: a header says what it cannot.
    """
    if not any(name.startswith(PREFIX) for name in headers):  # as of most
        return DEFAULTS
    text = ",".join(headers.get(SHARD, ())).strip()
    shard = parse_shard(text, tenant) if text else None
    limits = read_limits(headers)
    pins = _pins(",".join(headers.get(EPOCHS, ())))
    fallback = ",".join(headers.get(FALLBACK, ())).strip()
    if fallback not in {"", "allow", "forbid"}:
        raise InvalidQuery(f"{FALLBACK} must be allow or forbid, not {fallback[:30]!r}")
    name = ",".join(headers.get(REQUEST, ()))
    if name and not _NAME.fullmatch(name):
        raise InvalidQuery(f"{REQUEST} must be 8 to 64 letters, digits or dashes")
    return Options(
        limits=limits,
        pins=(*pins, *pin_of(shard)),
        shard=shard,
        may_fall_back=fallback != "forbid",
        name=name,
    )


def _pins(text: str) -> Pins:
    """Epochs that `flights@12,airlines@3` names."""
    pins: dict[str, int] = {}
    for pin in filter(None, text.split(",")):
        match = _PIN.fullmatch(pin.strip())
        if match is None:
            raise InvalidQuery(f"{EPOCHS}: {pin[:60]!r} must look like dataset@epoch")
        if pins.setdefault(match[1], int(match[2])) != int(match[2]):
            raise InvalidQuery(f"{EPOCHS}: {match[1]!r} is pinned to two epochs")
    return tuple(pins.items())


def parse_shard(text: str, tenant: str) -> ShardRef:
    """
    Raises:
        InvalidQuery: `text` names no shard.
    """
    match = _SHARD.fullmatch(text)
    if match is None:
        raise InvalidQuery(f"{text[:60]!r} must look like dataset@epoch/shard")
    return ShardRef(tenant, match[1], int(match[2]), match[3])


def pin_of(shard: ShardRef | None) -> Pins:
    """The epoch that a call is pinned to by the shard it is narrowed to."""
    return () if shard is None else ((shard.dataset, shard.epoch),)
