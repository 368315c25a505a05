"""An in-process cluster that accepts uploads."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from access_site import ADMIN, AccessSite, token_of
from waiting import wait_until

from accel_dask.client import Session, connect
from accel_dask.metastore.records import delete_record, read_view
from accel_dask.model.datasets.dataset import PublishRequest


class UploadSite(AccessSite):
    """A site whose calling thread acts as the master while an upload waits."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.root = directory / "uploads"
        super().__init__(directory, stack, str(self.root))
        self.session = self.login(ADMIN)

    def login(self, user: str, *, strict: bool = False) -> Session:
        session = connect(self.url, user=user, token=token_of(user), strict=strict)
        return self._stack.enter_context(session)

    def published(self, upload: Callable[[], Any]) -> Any:
        with ThreadPoolExecutor(1) as pool:
            call = pool.submit(upload)
            wait_until(lambda: call.done() or self.requests(), 30)
            try:
                for request in self.requests():
                    self.publish_from_source(read_view(self._store).dataset(request.dataset_id))
                    self.switch()
                    delete_record(self._store, request.path)
            except BaseException:
                self.app._uploads.stop()  # The upload would wait for an outcome.
                raise
            return call.result()

    def requests(self) -> list[PublishRequest]:
        return list(read_view(self._store, PublishRequest).records(PublishRequest))

    def stored(self, name: str) -> list[Path]:
        return list(self.root.glob(f"*/acme/{name}/**/*.*"))
