"""Recognizes the requests that can have a stored response, in both query protocols."""

from __future__ import annotations

from collections.abc import Sequence

from flightsql_gateway.protocols.postgres.messages import Message
from flightsql_gateway.protocols.postgres.portals import Prepared, Registry
from flightsql_gateway.protocols.sessions.shortcuts import RequestKey


def request_key(received: Sequence[Message], statements: Registry[Prepared]) -> RequestKey | None:
    """Return the key of the response to `received`, or None if the response cannot be stored.

    The messages must run one statement, and leave nothing behind except the unnamed statement. The
    key contains the definition of a prepared statement instead of its name, so that it means the
    same in every session.
    """
    match received:
        case [(b"Q", text)]:
            return RequestKey(text)
        case [(b"P", parse), (b"B", bind), *rest] if parse[:1] == b"\0" and bind[:2] == b"\0\0":
            text, definition, arguments = parse[1:], b"", bind[2:]
        case [(b"B", bind), *rest] if bind[:1] == b"\0":
            name, _, arguments = bind[1:].partition(b"\0")
            prepared = statements.get(name.decode(errors="surrogateescape"))
            if prepared is None:
                return None
            text, definition = prepared.sql.encode(), prepared.signature
        case _:
            return None
    match rest:
        case [(b"E", run), (b"S", b"")] | [(b"D", b"P\0"), (b"E", run), (b"S", b"")] if (
            len(run) == 5 and not run[0]
        ):
            return RequestKey(text, b"%b\0%d%b%b" % (definition, len(rest), run, arguments))
        case _:
            return None
