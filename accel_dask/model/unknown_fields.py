"""Preserves unknown fields when a record is rewritten.

Unknown fields are those that a newer version of accel-dask has added to the record.
"""

from __future__ import annotations

from typing import Any

import msgspec

from accel_dask.model.codec import encode


def has_unknown_fields(stored: bytes, record: object) -> bool:
    """Return whether `stored` has fields that were lost when it was decoded into `record`."""
    known = encode(record)
    return known != stored and _has_more(msgspec.json.decode(stored), msgspec.json.decode(known))


def with_unknown_fields(stored: bytes, old: object, new: object) -> bytes:
    """Encode the record `new`, and preserve the unknown fields in `stored`.

    `old` is the record that was decoded from `stored`. Unknown fields in nested records are also
    preserved. However, a list element loses them if it is changed.
    """
    values = map(msgspec.json.decode, (stored, encode(old), encode(new)))
    return encode(_merged(*values))


def _has_more(stored: Any, known: Any) -> bool:
    if isinstance(stored, dict) and isinstance(known, dict):
        return any(name not in known or _has_more(v, known[name]) for name, v in stored.items())
    if isinstance(stored, list) and isinstance(known, list):
        return any(map(_has_more, stored, known))
    return False


def _merged(stored: Any, old: Any, new: Any) -> Any:
    if all(isinstance(value, dict) for value in (stored, old, new)):
        unknown = {name: value for name, value in stored.items() if name not in old}
        known = {name: _merged(stored.get(name), old.get(name), v) for name, v in new.items()}
        return unknown | known
    if all(isinstance(value, list) for value in (stored, old, new)):
        before = {
            encode(element): original
            for original, element in zip(stored, old, strict=False)
            if _has_more(original, element)
        }
        return [_merged(before.get(encode(element)), element, element) for element in new]
    return new
