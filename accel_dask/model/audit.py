"""Describes administrative changes for the audit log, without secrets."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from accel_dask.model.cluster import Record

HIDDEN: Final = "***"
_SECRET_FIELD: Final = re.compile(
    r"token|verifier|secret|password|credential|sha256|(^|_)keys?($|_)|pem|options"
)
"""Matches the names of fields that can contain secrets. Their values are never recorded.

The pattern matches every option of a source or a fallback engine, because a driver can accept a
secret under any name.
"""
_LOGIN_IN_URL: Final = re.compile(r"(?<=://)\S*@")
_URL_PARAMETERS: Final = re.compile(r"(://[^\s?;]*[?;])\S+")
_PASSWORD: Final = re.compile(r"(?i)\b((?:password|pwd)\s*=).*")


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordChange:
    """The creation, modification or deletion of one record."""

    tenant: str = ""
    """The tenant that the record belongs to. Empty if it belongs to the whole cluster."""
    action: str
    """`create`, `update` or `delete`."""
    record: str
    """The path of the record, such as `user/ann`."""
    fields: dict[str, tuple[Any, Any]]
    """The old and the new value of each field that changed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Actor:
    """The user who asked a gateway to make an administrative change."""

    user: str
    user_id: str
    protocol: str
    peer: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminEvent:
    """The audit log entry for one metastore transaction of an administrative operation.

    The process that ran the operation fills in its own identity, such as `os_user` and `host`.
    These values are not verified.
    """

    event_id: str
    at_ms: int
    os_user: str
    host: str
    certificate: str = ""
    """The subject of the certificate used to connect to the metastore. Empty if there is none."""
    description: str
    changes: tuple[RecordChange, ...]
    lost: int = 0
    """The number of older events that were deleted to make room for this one."""
    actor: Actor | None = None
    """The user who requested the change from a gateway. None for an operator's command."""


def record_change(before: Record | None, after: Record | None) -> RecordChange | None:
    """Return the difference between two versions of a record, or None if they are equal."""
    record = after or before
    if record is None or before == after:
        return None
    old, new = (dict(_fields("", msgspec.to_builtins(one or {}))) for one in (before, after))
    return RecordChange(
        tenant=getattr(record, "tenant", ""),
        action="create" if before is None else "delete" if after is None else "update",
        record="/".join(record.path),
        fields={
            name: (_without_secrets(name, old.get(name)), _without_secrets(name, new.get(name)))
            for name in sorted(old.keys() | new.keys())
            if old.get(name) != new.get(name)
        },
    )


def _fields(prefix: str, record: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the fields of `record` and of its nested records, with dotted names."""
    for name, value in record.items():
        nested = dict(value) if name == "options" and value else value
        if isinstance(nested, dict):
            yield from _fields(f"{prefix}{name}.", nested)
        else:
            yield f"{prefix}{name}", value


def _without_secrets(name: str, value: Any) -> Any:
    if value and any(map(_SECRET_FIELD.search, name.split("."))):
        return HIDDEN
    if isinstance(value, dict):
        return {key: _without_secrets(str(key), item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_without_secrets("", item) for item in value]
    if isinstance(value, str):
        value = _URL_PARAMETERS.sub(rf"\1{HIDDEN}", _LOGIN_IN_URL.sub(f"{HIDDEN}@", value))
        return _PASSWORD.sub(rf"\1{HIDDEN}", value)
    return value
