"""Stores the session's time zone (`SET TimeZone`) in the client's bearer token and in a cookie.

The zone then survives a restart of the gateway, and reaches every other gateway. Some clients,
such as ADBC, switch to each new token. Others keep their first token but return cookies. The
setting is not signed, because a client can choose any zone.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

_SUFFIX: Final = re.compile(r"([0-9]{1,18}):([\w/+-]{0,64})", re.ASCII)
_COOKIE: Final = "accel_time_zone"


class ZoneSetting(NamedTuple):
    """The result of a session's last `SET TimeZone`."""

    changes: int = 0
    """The number of times that the session has changed its time zone.

    If a gateway and the bearer token have different settings, the one with the higher number is
    newer.
    """
    name: str = ""
    """The name of the zone, or empty if the session has none."""

    @property
    def suffix(self) -> str:
        return f";{self.changes}:{self.name}" if self.changes else ""

    def cookie(self, session_id: str) -> str:
        """Return a `set-cookie` header. It names the session, because cookies outlast a login."""
        return f"{_COOKIE}={session_id}:{self.changes}:{self.name}"


def cookie_zone(headers: Iterable[str], session_id: str) -> ZoneSetting:
    """Return the session's setting from the `cookie` headers of a call.

    >>> cookie_zone(["a=b; accel_time_zone=f00d:2:Asia/Tokyo"], "f00d")
    ZoneSetting(changes=2, name='Asia/Tokyo')
    """
    for cookie in ";".join(headers).split(";"):
        before, _, value = cookie.strip().partition(f"{_COOKIE}={session_id}:")
        if not before and (found := _SUFFIX.fullmatch(value)):
            return ZoneSetting(int(found[1]), found[2])
    return ZoneSetting()


def split_zone(authorization: str) -> tuple[str, ZoneSetting]:
    """Split an `authorization` header into the credential and the setting.

    >>> split_zone("Bearer abc;2:Asia/Tokyo")
    ('Bearer abc', ZoneSetting(changes=2, name='Asia/Tokyo'))
    """
    credential, _, suffix = authorization.rpartition(";")
    if credential and (found := _SUFFIX.fullmatch(suffix)):
        return credential, ZoneSetting(int(found[1]), found[2])
    return authorization, ZoneSetting()
