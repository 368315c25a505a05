"""Makes gRPC calls to etcd, with failover and authentication. Each member has its own channel."""

from __future__ import annotations

import logging
import math
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import grpc

from accel_dask.config import StoreSettings, TlsFiles, read_file_text
from accel_dask.errors import ConfigError, OutcomeUnknown, StoreMismatch, StoreUnavailable
from accel_dask.metastore.etcd import messages as pb
from accel_dask.metastore.etcd.failures import Meaning, describe, details_of, meaning_of, refusal
from accel_dask.metastore.etcd.headers import HeaderGuard
from accel_dask.system.interruptible import off_main_thread
from accel_dask.system.pem import Pem
from accel_dask.system.reloading import watch_tls
from accel_dask.system.retry import Backoff

logger = logging.getLogger(__name__)

_BACKOFF: Final = Backoff(0.05, 0.5)
_METHODS: Final = {
    "Range": ("KV", pb.RangeRequest, pb.RangeResponse),
    "Txn": ("KV", pb.TxnRequest, pb.TxnResponse),
    "Compact": ("KV", pb.CompactionRequest, pb.CompactionResponse),
    "LeaseGrant": ("Lease", pb.LeaseGrantRequest, pb.LeaseGrantResponse),
    "LeaseRevoke": ("Lease", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse),
    "LeaseKeepAlive": ("Lease", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse),
    "Watch": ("Watch", pb.WatchRequest, pb.WatchResponse),
    "Authenticate": ("Auth", pb.AuthenticateRequest, pb.AuthenticateResponse),
    "Status": ("Maintenance", pb.StatusRequest, pb.StatusResponse),
}
_STREAMS: Final = ("Watch",)
"""The methods that are called as streams. `LeaseKeepAlive` is a stream too, but one request and one
response look the same on the wire in a unary call, for which grpcio starts no threads.
"""

# A thread that waits for a stream would otherwise wake ten times per second, to let the main thread
# handle signals. These waits never run on the main thread.
grpc._common.MAXIMUM_WAIT_TIMEOUT = 5.0  # noqa: SLF001 - grpcio has no option for this

_CHANNEL_OPTIONS: Final = (
    ("grpc.enable_retries", 0),  # gRPC must never resend a write on its own.
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_receive_message_length", -1),
    # Use a large fixed window. To size the window, gRPC would send a ping after every response.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 8 * 1024 * 1024),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 500),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # A member in a container gets a new IP address when it restarts. By default, gRPC would keep
    # using the old address for 30 s.
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
    # Detects dead connections. etcd tolerates a ping every 5 s while a call is open.
    ("grpc.keepalive_time_ms", 6000),
    ("grpc.keepalive_timeout_ms", 3000),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Deadlines:
    """Timeouts in seconds. Some apply to one attempt on one member, others to a whole operation."""

    read_attempt: float = 1.0
    read: float = 6.0
    write_attempt: float = 4.0
    write: float = 9.0
    """The total time for a write, including retries. A write is retried only if it is idempotent or
    has not been sent yet.
    """
    bar: float = 1.0
    """After a call to an etcd member fails, other members are preferred for this many seconds."""


class Member:
    """One etcd endpoint and its channel."""

    def __init__(self, address: str, credentials: Any) -> None:
        self.address = address
        self.verified = False
        """Whether this etcd member is known to be up to date and in the expected cluster. The flag
        is reset to False when a call to the member fails.
        """
        self.penalized_until = 0.0
        self._channels: list[Any] = []
        self.connect(credentials)

    def connect(self, credentials: Any) -> None:
        """Open a new channel for all later calls. If `credentials` is None, TLS is not used.

        The previous channel stays open until this method is called again, so running calls and
        watches are not interrupted.
        """
        channel = (
            grpc.secure_channel(self.address, credentials, _CHANNEL_OPTIONS)
            if credentials
            else grpc.insecure_channel(self.address, _CHANNEL_OPTIONS)
        )
        self._calls = {
            name: (channel.stream_stream if name in _STREAMS else channel.unary_unary)(
                f"/etcdserverpb.{service}/{name}",
                request_serializer=request.SerializeToString,
                response_deserializer=response.FromString,
            )
            for name, (service, request, response) in _METHODS.items()
        }
        self._channels.append(channel)
        if len(self._channels) > 2:
            self._channels.pop(0).close()

    def close(self) -> None:
        for channel in self._channels:
            off_main_thread(channel.close)

    def call(self, method: str, request: Any, timeout: float | None, metadata: Any) -> Any:
        """Make one call and return its response, or raise `grpc.RpcError`.

        For a streaming method, both `request` and the result are iterators. The result has a
        `cancel()` method, and iterating over it can raise `grpc.RpcError`.
        """
        try:
            call = self._calls[method]
            return off_main_thread(lambda: call(request, timeout=timeout, metadata=metadata))
        except ValueError as error:
            raise StoreUnavailable(
                f"The etcd call {method} failed because the channel is closed."
            ) from error


class EtcdChannel:
    """A thread-safe connection to a whole etcd cluster."""

    def __init__(self, settings: StoreSettings, deadlines: Deadlines | None = None) -> None:
        if not settings.endpoints:
            raise ConfigError("No metastore endpoints are configured. Set [store] endpoints.")
        self.deadlines = deadlines or Deadlines()
        self.guard = HeaderGuard()
        self._settings = settings
        self.members: tuple[Member, ...] = ()
        self._certificates = watch_tls("store", _tls_files(settings), self._connect)
        if not self.members:
            is_secure = any(endpoint.startswith("https://") for endpoint in settings.endpoints)
            self._connect(Pem() if is_secure else None)
        self._preferred = 0
        self._token = ""
        self._anonymous = False
        """True if a user is configured but etcd does not have authentication enabled."""
        self._token_lock = threading.Lock()
        self._closed = False

    def _connect(self, pem: Pem | None) -> None:
        """Create the channels to all members, or replace them. Without `pem`, TLS is not used."""
        credentials = None if pem is None else _credentials(pem)
        for member in self.members:
            member.connect(credentials)
        if not self.members:
            self.members = tuple(Member(_address(e), credentials) for e in self._settings.endpoints)

    def read(self, method: str, request: Any) -> Any:
        """Perform a linearizable read on any member that responds, and return the response.

        Raises:
            StoreUnavailable: If no member responded in time.
            StoreMismatch: If the members that responded are out of date or in another cluster.
        """
        return self._repeat(method, request, self.deadlines.read, self._read_once)

    def write(
        self, method: str, request: Any, *, idempotent: bool, seconds: float | None = None
    ) -> tuple[Any, bool]:
        """Send a write to etcd, and return a tuple of the response and a flag.

        The flag is True if the write was retried and an earlier attempt may have been applied.

        Raises:
            StoreUnavailable: If no member accepted the write. Nothing was changed.
            OutcomeUnknown: If the write was sent and the response was lost.
        """
        unknown: list[str] = []

        def once(member: Member, name: str, message: Any) -> Any:
            self._verify(member)
            try:
                attempt = min(seconds or math.inf, self.deadlines.write_attempt)
                return self._send(member, name, message, attempt)
            except grpc.RpcError as error:
                if meaning_of(error) is Meaning.UNKNOWN:
                    unknown.append(f"{member.address}: {describe(error)}")
                    if not idempotent:
                        self.report_failure(member)
                        raise OutcomeUnknown(
                            f"The etcd call {name} was sent, but its response was lost "
                            f"({unknown[-1]}). The call may or may not have been applied."
                        ) from error
                raise

        try:
            response = self._repeat(method, request, seconds or self.deadlines.write, once)
            return response, bool(unknown)
        except (StoreUnavailable, StoreMismatch) as error:
            if unknown:
                raise OutcomeUnknown(
                    f"The outcome of the etcd call {method} is unknown, because no response "
                    f"arrived ({'; '.join(unknown[-3:])})."
                ) from error
            raise

    def verified_member(self, avoid: Member | None = None) -> Member:
        """Return an etcd member that is up to date.

        The member passed as `avoid` is returned only if no other member is available.

        Raises:
            StoreUnavailable, StoreMismatch: If no member is both reachable and up to date.
        """
        failures: list[Exception] = []
        for member in sorted(self._in_order(), key=lambda m: m is avoid):
            try:
                self._verify(member)
            except grpc.RpcError as error:
                self.report_failure(member)
                failures.append(StoreUnavailable(f"{member.address}: {describe(error)}"))
            except StoreMismatch as error:
                failures.append(error)
            else:
                return member
        raise self._unavailable_error("Watch", failures)

    def call(self, member: Member, method: str, request: Any, timeout: float) -> Any:
        """Make one call to `member`. If the authentication token has expired, renew it and retry.

        Unlike `read` and `write`, this method does not check that the member is up to date.
        """
        metadata = self.metadata()
        try:
            return member.call(method, request, timeout, metadata)
        except grpc.RpcError as error:
            if meaning_of(error) is not Meaning.STALE_LOGIN:
                raise
            self.renew_token(metadata[0][1] if metadata else "")
            return member.call(method, request, timeout, self.metadata())

    @property
    def is_closed(self) -> bool:
        return self._closed

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """Return the gRPC metadata for every call except `Authenticate`."""
        if self._settings.user and not self._token and not self._anonymous:
            self.renew_token("")
        return (("token", self._token),) if self._token else ()

    @property
    def token(self) -> str:
        return self._token

    def renew_token(self, rejected: str) -> None:
        """Log in to etcd to replace the authentication token `rejected`.

        Do nothing if another thread has already replaced that token.

        Raises:
            ConfigError: If etcd rejects the user, or a user is required but not configured.
            StoreUnavailable: If no member responded.
        """
        if not self._settings.user:
            raise ConfigError("etcd requires authentication. Set [store] user and password_file.")
        with self._token_lock:
            if self._token != rejected:
                return
            self._token = self._authenticate()

    def report_failure(self, member: Member) -> None:
        """Record that a call to the etcd member failed.

        For a short time, the member is tried last. It is also checked again before the next write.
        """
        member.verified = False
        member.penalized_until = time.monotonic() + self.deadlines.bar

    def close(self) -> None:
        self._closed = True
        self._certificates.close()
        for member in self.members:
            member.close()

    def _repeat(
        self,
        method: str,
        request: Any,
        seconds: float,
        once: Callable[[Member, str, Any], Any],
    ) -> Any:
        """Try each member in turn for up to `seconds`, and return the first response.

        Args:
            once: The function that makes a single attempt on one member.
        """
        deadline = time.monotonic() + seconds
        rounds = 0
        while True:
            failures: list[Exception] = []
            for member in self._in_order():
                if self._closed:
                    raise StoreUnavailable(f"{method} failed: the metastore connection is closed.")
                try:
                    response = once(member, method, request)
                except grpc.RpcError as error:
                    failures.append(self._failure(member, method, error))
                except (StoreMismatch, StoreUnavailable) as error:
                    self.report_failure(member)
                    failures.append(error)
                else:
                    self._preferred = self.members.index(member)
                    return response
                if time.monotonic() >= deadline:
                    break
            rounds += 1
            pause = _BACKOFF.delay(rounds)
            if time.monotonic() + pause >= deadline:
                raise self._unavailable_error(method, failures)
            time.sleep(pause)

    def _failure(self, member: Member, method: str, error: grpc.RpcError) -> Exception:
        if self._closed:
            raise StoreUnavailable(
                f"{method} failed: the metastore connection is closed."
            ) from error
        if meaning_of(error) is Meaning.REFUSED:
            raise refusal(error, method) from error
        self.report_failure(member)
        return StoreUnavailable(f"{member.address}: {describe(error)}")

    def _unavailable_error(
        self, operation: str, failures: list[Exception]
    ) -> StoreUnavailable | StoreMismatch:
        for failure in failures:
            if isinstance(failure, StoreMismatch):
                return failure
        return StoreUnavailable(
            f"{operation} failed: no etcd member responded in time "
            f"({'; '.join(str(failure) for failure in failures)}). Nothing was changed. "
            "Check that etcd is running and that `[store] endpoints` is correct."
        )

    def _in_order(self) -> list[Member]:
        """Return the members in order of preference.

        The member that responded most recently comes first, and members that have just failed come
        last.
        """
        first = self._preferred
        ring = self.members[first:] + self.members[:first]
        now = time.monotonic()
        return sorted(ring, key=lambda member: member.penalized_until > now)

    def _read_once(self, member: Member, method: str, request: Any) -> Any:
        response = self._send(member, method, request, self.read_attempt_seconds())
        member.verified = True
        return response

    def read_attempt_seconds(self) -> float:
        """Return the timeout of one read attempt, in seconds.

        The timeout is longer for a single-member cluster, which has no other member to fail over
        to.
        """
        return self.deadlines.read_attempt * (1 if len(self.members) > 1 else 3)

    def _verify(self, member: Member) -> None:
        if not member.verified:
            # Probe under the cluster's prefix, because the user might not be allowed to read
            # elsewhere.
            probe = pb.RangeRequest(key=prefix_bytes(self._settings.prefix), count_only=True)
            self._read_once(member, "Range", probe)
            logger.debug("etcd member %s is responding.", member.address)

    def _send(self, member: Member, method: str, request: Any, timeout: float) -> Any:
        """Make one call and check the response header."""
        floor = self.guard.floor()
        response = self.call(member, method, request, timeout)
        if method in ("Range", "Txn"):
            self.guard.check(response.header, floor, member.address)
        else:
            self.guard.check_cluster(response.header, member.address)
        return response

    def _authenticate(self) -> str:
        """Log in to etcd and return a new authentication token.

        The request omits the old token, because etcd would reject it as expired.
        """
        request = pb.AuthenticateRequest(
            name=self._settings.user, password=_password(self._settings)
        )
        failures: list[Exception] = []
        for member in self._in_order():
            try:
                # Use the longer timeout, because the server needs time to hash the password.
                response = member.call("Authenticate", request, self.deadlines.write_attempt, ())
            except grpc.RpcError as error:
                if "authentication is not enabled" in details_of(error):
                    logger.warning(
                        "Authentication is disabled in etcd; ignoring the configured user."
                    )
                    self._anonymous = True
                    return ""
                failures.append(self._failure(member, "Authenticate", error))
            else:
                return str(response.token)
        raise self._unavailable_error("Authenticate", failures)


def prefix_bytes(prefix: str) -> bytes:
    """Return the etcd key prefix of this cluster."""
    return prefix.rstrip("/").encode() + b"/"


def _address(endpoint: str) -> str:
    return endpoint.strip().removeprefix("https://").removeprefix("http://").rstrip("/")


def _tls_files(settings: StoreSettings) -> TlsFiles:
    if bool(settings.cert_file) != bool(settings.key_file):
        raise ConfigError("[store] cert_file and key_file must be set together.")
    return TlsFiles(
        ca_file=settings.ca_file, cert_file=settings.cert_file, key_file=settings.key_file
    )


def _credentials(pem: Pem) -> Any:
    pem.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))  # gRPC accepts invalid files silently.
    return grpc.ssl_channel_credentials(
        root_certificates=pem.ca or None,
        private_key=pem.key or None,
        certificate_chain=pem.cert or None,
    )


def _password(settings: StoreSettings) -> str:
    if not settings.password_file:
        return settings.password
    return read_file_text(settings.password_file, "the metastore password")
