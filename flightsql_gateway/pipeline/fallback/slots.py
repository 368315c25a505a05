"""Slots at engines: so many queries of a tenant at once, the others wait in order for a while."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final

_LOOK_SECONDS: Final = 0.05


class EngineSlots:
    """Safe to use from several threads."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self.lines: Final[dict[str, list[object]]] = {}
        """By tenant, whoever has a slot or waits for one: as many of the first as there are slots
        have one."""

    def take(
        self, tenant: str, who: object, limit: int, until: float, check: Callable[[], None]
    ) -> bool:
        """Wait for a slot until `until`; False: none became free. `check` may raise meanwhile."""
        with self._changed:
            line = self.lines.setdefault(tenant, [])
            line.append(who)
            try:
                while who in line[limit:]:
                    check()
                    left = until - time.monotonic()
                    if left <= 0:
                        self.leave(tenant, who)
                    else:
                        self._changed.wait(min(left, _LOOK_SECONDS))
            except BaseException:
                self.leave(tenant, who)
                raise
            return who in line

    def leave(self, tenant: str, who: object) -> None:
        """Give up a slot, or waiting for one; nothing if `who` does neither."""
        with self._changed:
            line = self.lines.get(tenant, [])
            if who in line:
                line.remove(who)
                if not line:
                    del self.lines[tenant]
                self._changed.notify_all()
