"""Single sign-on at an OIDC provider, with the device flow (RFC 8628).

This module also saves and refreshes the tokens. Each login is saved for one gateway URL, and its
token is never sent to another URL.
"""

from __future__ import annotations

import base64
import json
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import msgspec

from accel_dask.client.connection_file import home
from accel_dask.errors import ConfigError, ProviderUnavailable, Unauthenticated
from accel_dask.model.access.providers import JWT_USER, SEPARATOR, user_claims
from accel_dask.model.codec import digest
from accel_dask.wire import oidc

DEFAULT_SCOPE: Final = "openid profile email offline_access"
RENEW_SECONDS: Final = 60.0
"""A token is replaced this many seconds before it expires, so that most queries finish in time."""
_DEVICE_GRANT: Final = "urn:ietf:params:oauth:grant-type:device_code"
_POLL_SECONDS: Final = 5.0
"""The default polling interval of RFC 8628. Each `slow_down` response adds the same amount."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProviderLogin:
    """The settings and the current tokens of a login at a provider."""

    issuer: str
    client_id: str
    audience: str
    """The audience that the gateway expects.

    The provider issues an ID token and an access token. The client uses the one for this audience.
    """
    scope: str = DEFAULT_SCOPE
    token: str = field(default="", repr=False)
    refresh_token: str = field(default="", repr=False)


def payload_of(token: str) -> dict[str, Any]:
    """Return the payload of a JWT without verifying it. A malformed JWT has an empty payload."""
    with suppress(ValueError, IndexError):
        payload = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
        if isinstance(payload, dict):
            return payload
    return {}


def expiry_of(token: str) -> float:
    """Return the Unix time at which a JWT expires, or 0 if the token does not state one."""
    expires_at = payload_of(token).get("exp")
    return expires_at if isinstance(expires_at, int | float) else 0


def name_of(token: str) -> str:
    """Return a name that identifies the user of a JWT.

    Dask tasks share results if they have the same gateway and user name. Users with different
    claims may see different rows and must not share results, so the name includes a hash of the
    claims.
    """
    payload = payload_of(token)
    claims = digest(ascii(user_claims(payload)))[:16]
    return f"{JWT_USER}{SEPARATOR}{payload.get('sub')}#{claims}"


def log_in(
    login: ProviderLogin,
    show: Callable[[str, str], object],
    sleep: Callable[[float], object] = time.sleep,
) -> ProviderLogin:
    """Run the device flow, and return `login` with its tokens.

    `show(url, code)` must tell the user to open the URL and confirm the code.

    Raises:
        Unauthenticated: If the provider or the user rejects the login, or the code expires.
        ProviderUnavailable: If the provider cannot be reached or has no device flow.
        ConfigError: If the provider issues no JWT for the audience.
    """
    metadata = oidc.discover(login.issuer)
    form = {"client_id": login.client_id, "scope": login.scope}
    if login.audience != login.client_id:
        form["audience"] = login.audience
    device = oidc.fetch_json(oidc.endpoint(metadata, "device_authorization_endpoint"), form)
    _check_response(login, device)
    try:
        url = device.get("verification_uri_complete") or device["verification_uri"]
        poll = {"client_id": login.client_id, "device_code": device["device_code"]}
        interval, code = float(device.get("interval", _POLL_SECONDS)), device["user_code"]
        deadline = time.monotonic() + float(device["expires_in"])
    except (KeyError, TypeError, ValueError) as error:
        raise ProviderUnavailable(
            f"{login.issuer} sent an invalid device authorization response ({error!r})."
        ) from error
    show(str(url), str(code))
    while time.monotonic() < deadline:
        sleep(interval)
        response = oidc.fetch_json(
            oidc.endpoint(metadata, "token_endpoint"), poll | {"grant_type": _DEVICE_GRANT}
        )
        if response.get("error") == "slow_down":
            interval += _POLL_SECONDS
        elif response.get("error") != "authorization_pending":
            return _with_tokens(login, response)
    raise Unauthenticated(
        "The login code expired before you confirmed it in the browser. Run `accel-dask login` "
        "again."
    )


def _refreshed(login: ProviderLogin) -> ProviderLogin:
    if not login.refresh_token:
        raise Unauthenticated(
            f"The token from {login.issuer} must be renewed, but the provider issued no refresh "
            "token. Run `accel-dask login` again."
        )
    form = {
        "grant_type": "refresh_token",
        "client_id": login.client_id,
        "refresh_token": login.refresh_token,
    }
    url = oidc.endpoint(oidc.discover(login.issuer), "token_endpoint")
    return _with_tokens(login, oidc.fetch_json(url, form))


def _check_response(login: ProviderLogin, response: Mapping[str, Any]) -> None:
    if "error" in response:
        reason = ": ".join(
            str(response[k]) for k in ("error", "error_description") if k in response
        )
        raise Unauthenticated(
            f"{login.issuer} rejected the login of client {login.client_id} ({reason[:300]!r}). "
            "Run `accel-dask login` again."
        )


def _with_tokens(login: ProviderLogin, response: Mapping[str, Any]) -> ProviderLogin:
    _check_response(login, response)
    for kind in "access_token", "id_token":
        token = str(response.get(kind))
        audience = payload_of(token).get("aud")
        if login.audience in (audience if isinstance(audience, list) else [audience]):
            refresh_token = str(response.get("refresh_token") or login.refresh_token)
            return replace(login, token=token, refresh_token=refresh_token)
    raise ConfigError(
        f"{login.issuer} issued no JWT for the audience {login.audience}. Check the options "
        "--audience and --scope of `accel-dask login`."
    )


def revoke(login: ProviderLogin) -> None:
    """Revoke the refresh token, if the provider supports revocation.

    Raise `ProviderUnavailable` if the request fails.
    """
    if login.refresh_token:
        url = oidc.discover(login.issuer).get("revocation_endpoint")
        if isinstance(url, str):
            oidc.post(url, {"client_id": login.client_id, "token": login.refresh_token})


def logins_path() -> Path:
    """Return the path of the file that stores the logins. Only the file's owner can read it."""
    return home() / "logins.json"


def saved_logins() -> dict[str, ProviderLogin]:
    """Return the saved logins by gateway URL, or {} if the file is missing or invalid."""
    try:
        return msgspec.json.decode(logins_path().read_bytes(), type=dict[str, ProviderLogin])
    except (OSError, msgspec.MsgspecError):
        return {}


@contextmanager
def changing_logins() -> Iterator[dict[str, ProviderLogin]]:
    """Yield the saved logins, and save them if the block has changed them.

    The block holds a lock that all processes share. The lock prevents two processes from sending
    the same refresh token. Many providers end the login if a refresh token is used twice.

    Raises:
        ConfigError: If the file cannot be written.
    """
    import fcntl  # The drivers import this module, and must not need a POSIX system.

    path = logins_path()
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with path.with_suffix(".lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            before = saved_logins()
            yield (logins := dict(before))
            if logins != before:
                descriptor, temporary = tempfile.mkstemp(dir=path.parent)  # The mode is 0600.
                with os.fdopen(descriptor, "wb") as stream:
                    stream.write(msgspec.json.encode(logins))
                Path(temporary).replace(path)
    except OSError as error:
        raise ConfigError(f"Cannot save the login in {path}: {error}") from error


@dataclass(frozen=True, slots=True)
class SavedLogin:
    """A callable that returns a valid token for one gateway, using the saved login."""

    url: str

    @classmethod
    def find(cls, url: str | None, user: str | None = None) -> SavedLogin | None:
        """Return the saved login for the gateway `url`, or None if there is none.

        If `url` is None, return the only saved login, or None if there are several. Saved logins
        provide only JWTs, so the result is also None if `user` names a user other than `JWT_USER`.
        """
        urls = [one for one in saved_logins() if url is None or one == url.rstrip("/")]
        return cls(urls[0]) if len(urls) == 1 and user in (None, "", JWT_USER) else None

    def __call__(self, rejected: str = "") -> str:
        """Return the token, refreshing it first if it expires soon or is equal to `rejected`.

        Raises:
            Unauthenticated: If the login has ended.
            ProviderUnavailable: If the token is no longer valid and the provider is unreachable.
        """
        with changing_logins() as logins:
            if (login := logins.get(self.url)) is None:
                raise Unauthenticated(f"No login is saved for {self.url}. Run `accel-dask login`.")
            remaining = 0 if login.token == rejected else expiry_of(login.token) - time.time()
            if remaining < RENEW_SECONDS:
                try:
                    login = logins[self.url] = _refreshed(login)
                except (Unauthenticated, ProviderUnavailable):
                    if remaining <= 0:
                        raise
            return login.token
