"""Builds the log's rows from receipts, login attempts and administrative events."""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from accel_dask.errors import InvalidQuery
from accel_dask.model.audit import AdminEvent
from accel_dask.model.codec import encode
from accel_dask.model.principal import Principal
from accel_dask.query_log.tables import Row, storable
from accel_dask.sql.lexer.redaction import without_literals
from flightsql_gateway.observability.receipts import Receipt

MAX_TEXT_CHARACTERS: Final = 64 * 1024
_MAX_ERROR_CHARACTERS: Final = 4000
_MAX_CACHED_CHARACTERS: Final = 4000


class LoginAttempt(NamedTuple):
    """A successful or failed authentication of a client."""

    event: str
    """The kind of event: `login` or `connect`. The first call on a Flight SQL connection is a
    `connect` event.
    """
    outcome: str
    """`OK` or an error code."""
    user: str
    protocol: str
    peer: str


def query_row(
    principal: Principal, receipt: Receipt, text: str, *, redacts: bool, user_id: str | None = ""
) -> Row:
    """Return the row of `system.queries` for a receipt. `text` is the complete statement."""
    message = detail = None
    if redacts:  # An error message can quote values in any form, so it is omitted entirely.
        text = _redacted(receipt, text)
    elif receipt.outcome != "OK":
        message = storable(receipt.public_reason[:_MAX_ERROR_CHARACTERS])
        detail = storable(receipt.reason[:_MAX_ERROR_CHARACTERS])
    if len(text) > MAX_TEXT_CHARACTERS:
        text = text[: MAX_TEXT_CHARACTERS - 3] + "..."
    read = receipt.datasets
    return (
        receipt.started_at_ms,
        receipt.query_id,
        storable(principal.user),
        user_id,
        storable(principal.impersonator),
        _names(principal.roles),
        receipt.dialect,
        storable(text),
        _names(receipt.tables),
        *_versions(tuple((one.dataset, one.epoch, one.snapshot) for one in read)),
        receipt.outcome,
        message,
        detail,
        receipt.route,
        receipt.reuse,
        receipt.repeats,
        receipt.total_ms,
        receipt.queue_ms,
        receipt.resume_ms,
        receipt.cpu_ms,
        sum(one.shards for one in read),
        receipt.scanned_rows,
        receipt.rows,
        receipt.bytes,
    )


def login_row(attempt: LoginAttempt, at_ms: int, repeats: int = 1, user_id: str | None = "") -> Row:
    """Return one row of `system.audit` that stands for `repeats` identical login attempts.

    The row does not include the columns of the audit log's hash chain.
    """
    event, outcome, user, protocol, peer = attempt
    client = storable(user) or None, user_id if user else None, protocol or None, peer or None
    return (at_ms, secrets.token_hex(16), event, outcome, repeats, *client, *[None] * 5)


def admin_rows(event: AdminEvent) -> Iterator[tuple[str, Row]]:
    """Yield a pair `(tenant, row)` for each tenant affected by `event`.

    The rows are for `system.audit`. The tenant is empty if the change applies to the whole cluster.
    The rows do not include the columns of the audit log's hash chain.
    """
    changes = defaultdict(list)
    for change in event.changes:
        changes[change.tenant].append(
            {"action": change.action, "record": change.record, "fields": change.fields}
        )
    actor = event.actor
    client = (storable(actor.user), actor.user_id, actor.protocol, actor.peer) if actor else ()
    operator = None if actor else event.os_user, event.host, event.certificate or None
    for tenant, own in changes.items():
        what = storable(event.description), encode(own).decode()
        start = event.at_ms, event.event_id, "change", "OK", 1
        yield tenant, (*start, *(client or [None] * 4), *operator, *what)
    if event.lost:
        description = "administrative changes were deleted before a gateway could log them"
        start = event.at_ms, f"{event.event_id}-lost", "loss", "OK", event.lost
        yield "", (*start, *[None] * 7, description, None)


@lru_cache(maxsize=1024)
def _names(names: tuple[str, ...]) -> str:
    return encode([storable(name) for name in names]).decode()


@lru_cache(maxsize=1024)
def _versions(read: tuple[tuple[str, int, str], ...]) -> tuple[str, str, str]:
    """Return the columns `datasets`, `epochs` and `snapshots`."""
    epochs = {name: epoch for name, epoch, _ in read}
    snapshots = {name: snapshot for name, _, snapshot in read}
    return encode(sorted(epochs)).decode(), encode(epochs).decode(), encode(snapshots).decode()


def _redacted(receipt: Receipt, text: str) -> str:
    # An invalid statement may have an unbalanced quote, which turns a literal into words.
    is_parsed = receipt.outcome == "OK" or bool(receipt.verdict or receipt.tables)
    if not is_parsed or receipt.outcome == InvalidQuery.code or len(text) > MAX_TEXT_CHARACTERS:
        return f"a statement of {len(text)} characters"
    redact = without_literals if len(text) > _MAX_CACHED_CHARACTERS else _cached_without_literals
    return redact(text, receipt.dialect)


_cached_without_literals: Final = lru_cache(maxsize=512)(without_literals)
