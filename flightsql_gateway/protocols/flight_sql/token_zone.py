"""Stores the session's time zone (`SET TimeZone`) as a suffix of the client's bearer token.

The zone then survives a restart of the gateway, and reaches every other gateway. The suffix is not
signed, because a client can choose any zone.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

_SUFFIX: Final = re.compile(r"([0-9]{1,18}):([\w/+-]{0,64})", re.ASCII)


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


def split_zone(authorization: str) -> tuple[str, ZoneSetting]:
    """Split an `authorization` header into the credential and the setting.

    >>> split_zone("Bearer abc;2:Asia/Tokyo")
    ('Bearer abc', ZoneSetting(changes=2, name='Asia/Tokyo'))
    """
    credential, _, suffix = authorization.rpartition(";")
    if credential and (found := _SUFFIX.fullmatch(suffix)):
        return credential, ZoneSetting(int(found[1]), found[2])
    return authorization, ZoneSetting()
