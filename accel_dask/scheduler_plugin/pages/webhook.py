"""The webhook `POST /accel/publish`. A writer calls it to announce a new snapshot."""

from __future__ import annotations

import contextlib
import json
from typing import Any, Final

from distributed.http.utils import RequestHandler

from accel_dask.errors import AccelError, AuthError, ConfigError
from accel_dask.scheduler_plugin.pages.web_guard import web_request, write_json
from accel_dask.scheduler_plugin.plugin import plugin_of
from accel_dask.system.access import comes_from_another_site, has_valid_token

_MAX_BODY_BYTES: Final = 16 * 1024


class PublishHandler(RequestHandler):
    """Handles `POST /accel/publish`, whose JSON body names a `tenant` and a `dataset`.

    The request only signals that there is a new snapshot. The master always publishes the source's
    newest snapshot, so the sender cannot choose which one is served.
    """

    async def post(self) -> None:
        try:
            plugin = plugin_of(self.server)
            refusal = why_not_publish(self.request, plugin.publish_token())
            if refusal is not None:
                status, reason = refusal
                write_json(self, status, {"code": AuthError.code, "message": reason})
                return
            tenant, dataset = _parse_publish(self.request.body)
            by = f"webhook {self.request.remote_ip}"
            nonce = await plugin.request_publish(tenant, dataset, None, by)
            write_json(self, 202, {"nonce": nonce})
        except ConfigError as error:
            write_json(self, 400, {"code": error.code, "message": str(error)})
        except AccelError as error:
            write_json(self, 503, {"code": error.code, "message": str(error)})


def why_not_publish(request: Any, token: str) -> tuple[int, str] | None:
    """Return the HTTP status and the reason if a webhook request must be rejected.

    Return None if the request is acceptable.
    """
    sender = web_request(request)
    if not token:
        return 403, "The webhook is disabled. Set [web] publish_token_file to enable it."
    if comes_from_another_site(sender) or not has_valid_token(sender, token):
        return 401, "Send the webhook's token in the header 'Authorization: Bearer ...'."
    if request.headers.get("Content-Type", "").partition(";")[0].strip() != "application/json":
        return 415, "The Content-Type must be application/json."
    return None


def _parse_publish(body: bytes) -> tuple[str, str]:
    if len(body) > _MAX_BODY_BYTES:
        raise ConfigError(f"The request body exceeds {_MAX_BODY_BYTES} bytes.")
    message: Any = None
    with contextlib.suppress(ValueError):
        message = json.loads(body)
    if not isinstance(message, dict):
        raise ConfigError(
            'The request body must be a JSON object with the keys "tenant" and "dataset".'
        )
    tenant, dataset = message.get("tenant"), message.get("dataset")
    if not (isinstance(tenant, str) and isinstance(dataset, str)):
        raise ConfigError('"tenant" and "dataset" must be strings.')
    if "snapshot" in message:
        raise ConfigError(
            "The webhook can only publish the newest snapshot. To publish a different one, "
            f"run: accel-dask publish {tenant}.{dataset} --snapshot ID"
        )
    return tenant, dataset
