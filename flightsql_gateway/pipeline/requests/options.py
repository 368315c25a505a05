"""The options that a client sets in request headers.

Options can lower limits and select the epochs or the shard to read. They can disable fallback, the
result cache and rollups. A client can also give a query a name, and later cancel the query by that
name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.errors import InvalidQuery
from accel_dask.model.serving.shard_ref import ShardRef
from accel_dask.sql.frontends.as_of import Pins
from flightsql_gateway.pipeline.requests.limits import PREFIX, RequestedLimits, read_limits

EPOCHS: Final = "x-accel-epochs"
"""The header that selects the epochs to read, as in `flights@12,airlines@3`.

If an epoch is unavailable, the query fails with `EPOCH_RETIRED`.
"""
SHARD: Final = "x-accel-shard"
"""The header that restricts a query to one shard, as in `flights@12/<shard id>`.

The `accel.shards` action lists the shards.
"""
FALLBACK: Final = "x-accel-fallback"
"""The header that controls the use of fallback engines.

`forbid` disables them. `allow`, the default, follows the dataset's policy.
"""
RESULT_CACHE: Final = "x-accel-result-cache"
"""The header that controls the use of the result cache.

With `off`, the result is neither read from the cache nor stored in it. The default is `on`.
"""
ROLLUPS: Final = "x-accel-rollups"
"""The header that controls the use of rollups.

With `off`, the query reads the datasets' rows, and also bypasses the result cache. The default is
`on`.
"""
REQUEST: Final = "x-accel-request"
"""The header that names a query, so that the client can cancel it or find its receipt.

A name consists of 8 to 64 letters, digits or dashes.
"""
AS_USER: Final = "x-accel-as"
"""The header with which an administrator runs a request as another user of the same tenant.

The user must have been created with `accel-dask user create` or `accel-dask apply`.
"""
TIME_ZONE: Final = "x-accel-time-zone"
"""The header that sets the time zone of a Flight SQL call, as in `Europe/Berlin`.

`SET TimeZone` takes precedence. The default is UTC. The HTTP API does not use this header.
"""
_TRACEPARENT: Final = "traceparent"
_MAX_TRACEPARENT: Final = 128
_PIN: Final = re.compile(r"([^@,]{1,200})@(\d{1,18})")
_SHARD: Final = re.compile(r"([^@,]{1,200})@(\d{1,18})/([0-9A-Za-z]{1,64})")
_NAME: Final = re.compile(r"[0-9A-Za-z-]{8,64}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of one request."""

    limits: RequestedLimits = ()
    pins: Pins = ()
    """The epochs that the query must read."""
    shard: ShardRef | None = None
    """If set, the query reads this shard alone. The shard's epoch is also included in `pins`."""
    may_fall_back: bool = True
    """Whether the query can run on the fallback engine."""
    use_cache: bool = True
    """Whether the result can come from the result cache, and can be stored in it."""
    use_rollups: bool = True
    """Whether the query can read rollups. If False, the result cache is also bypassed."""
    name: str = ""
    """The name by which the user can cancel the query, or empty."""
    traceparent: str = ""
    """The W3C trace context of the client's span, or empty."""
    is_rate_limited: bool = True
    """Whether the query counts against its user's rate limit. A client cannot set this option."""
    known_versions: frozenset[str] = frozenset()
    """The versions of the result that the client already has; see `result_version`.

    If the current version is one of them, the query does not run. Its result then comes
    from the result cache, or is empty; see `QueryResult.is_unchanged`.
    """

    def restricted(self, *, use_cache: bool, use_rollups: bool) -> Options:
        """Return a copy of these options that can have the result cache or rollups disabled.

        Pass False to disable a feature. Passing True keeps the feature's current setting.
        """
        if use_cache and use_rollups:
            return self
        return replace(
            self,
            use_cache=self.use_cache and use_cache,
            use_rollups=self.use_rollups and use_rollups,
        )


DEFAULTS: Final = Options()


def read_options(headers: Mapping[str, Iterable[str]], tenant: str) -> Options:
    """Parse the options in the headers of a request. Header names must be lowercase.

    Raises:
        InvalidQuery: If a header has an invalid value.
    """
    if _TRACEPARENT not in headers and not any(name.startswith(PREFIX) for name in headers):
        return DEFAULTS
    text = ",".join(headers.get(SHARD, ())).strip()
    shard = parse_shard(text, tenant) if text else None
    limits = read_limits(headers)
    pins = _pins(",".join(headers.get(EPOCHS, ())))
    fallback = ",".join(headers.get(FALLBACK, ())).strip()
    if fallback not in {"", "allow", "forbid"}:
        raise InvalidQuery(f"Header {FALLBACK} must be allow or forbid, not {fallback[:30]!r}.")
    name = ",".join(headers.get(REQUEST, ()))
    if name and not _NAME.fullmatch(name):
        raise InvalidQuery(f"Header {REQUEST} must consist of 8 to 64 letters, digits or dashes.")
    return Options(
        limits=limits,
        pins=(*pins, *pin_of(shard)),
        shard=shard,
        may_fall_back=fallback != "forbid",
        use_cache=_is_on(headers, RESULT_CACHE),
        use_rollups=_is_on(headers, ROLLUPS),
        name=name,
        traceparent=next(iter(headers.get(_TRACEPARENT, ())), "")[:_MAX_TRACEPARENT],
    )


def _is_on(headers: Mapping[str, Iterable[str]], name: str) -> bool:
    value = ",".join(headers.get(name, ())).strip()
    if value not in {"", "on", "off"}:
        raise InvalidQuery(f"Header {name} must be on or off, not {value[:30]!r}.")
    return value != "off"


def _pins(text: str) -> Pins:
    """Parse a list of datasets and epoch numbers, such as `flights@12,airlines@3`."""
    pins: dict[str, int] = {}
    for pin in filter(None, text.split(",")):
        match = _PIN.fullmatch(pin.strip())
        if match is None:
            raise InvalidQuery(
                f"Invalid entry {pin[:60]!r} in header {EPOCHS}. Use the form dataset@epoch."
            )
        if pins.setdefault(match[1], int(match[2])) != int(match[2]):
            raise InvalidQuery(
                f"Header {EPOCHS} pins dataset {match[1]!r} to two epochs. Specify only one."
            )
    return tuple(pins.items())


def parse_shard(text: str, tenant: str) -> ShardRef:
    """Parse a shard reference of the form `dataset@epoch/shard`.

    Raises:
        InvalidQuery: If `text` does not have that form.
    """
    match = _SHARD.fullmatch(text)
    if match is None:
        raise InvalidQuery(f"Invalid shard {text[:60]!r}. Use the form dataset@epoch/shard.")
    return ShardRef(tenant, match[1], int(match[2]), match[3])


def pin_of(shard: ShardRef | None) -> Pins:
    """Return the pins that make a query read the epoch to which `shard` belongs.

    A pin is a pair of a dataset name and an epoch number. If `shard` is None, the result is empty.
    """
    return () if shard is None else ((shard.dataset, shard.epoch),)
