"""Which JSON Web Tokens a gateway accepts, and which principal each of them has."""

from __future__ import annotations

import base64
import hmac
import json
import threading
import time
import tracemalloc
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from waiting import wait_until
from web_tokens import Signer, StubIssuer, pem_of, stub_issuer

from accel_dask.errors import ProviderUnavailable, ResourceExhausted, Unauthenticated
from accel_dask.model.access.providers import IdentityProvider, Providers
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from accel_dask.model.tenant import Quota, User
from accel_dask.sql.cache import CacheBudget
from accel_dask.wire.public_keys import parse_key_set, parse_pem
from flightsql_gateway.authentication import issuer_keys, login_limits, web_tokens
from flightsql_gateway.authentication.authenticator import Authenticator
from flightsql_gateway.authentication.credentials import BearerToken, Login, Password
from flightsql_gateway.authentication.issuer_keys import IssuerKeys, fetch_keys
from flightsql_gateway.pipeline.admission import user_rates
from flightsql_gateway.pipeline.admission.user_rates import UserRates
from flightsql_gateway.protocols.flight_sql.bindings import Bindings
from flightsql_gateway.protocols.flight_sql.handles import StatementHandle

ACME = TenantId("acme")
APP = Signer()
YEAR = 365 * 86400


class Gateway:
    """An authenticator, with the routing table and the clock that it reads."""

    def __init__(self, *providers: IdentityProvider) -> None:
        self.users: dict[str, User] = {}
        self.ahead = 0.0
        self.declare(*providers)
        self.authenticator = Authenticator(self, 0, lambda: time.time() + self.ahead)  # type: ignore[arg-type]

    def declare(self, *providers: IdentityProvider) -> None:
        self.table = RoutingTable(1, {}, {}, self.users, b"k" * 32)
        self.table.providers = Providers.of(providers)

    def current(self) -> RoutingTable:
        return self.table

    def accepted_keys(self) -> tuple[bytes, ...]:
        return (self.table.ticket_key,)

    def log_in(self, token: str) -> Login:
        return self.authenticator.authenticate(BearerToken(token))

    def rejects(self, token: str) -> bool:
        """Return whether `token` is rejected. The error must be that of any wrong token."""
        with pytest.raises(Unauthenticated) as wrong:
            self.log_in("wrong")
        try:
            self.log_in(token)
        except Unauthenticated as error:
            message = str(error)
        else:
            return False
        assert message == str(wrong.value)
        return True

    def has_ended(self, login: Login) -> bool:
        try:
            self.authenticator.check(login)
        except Unauthenticated:
            return True
        return False


@pytest.fixture
def issuer(monkeypatch: pytest.MonkeyPatch) -> Iterator[StubIssuer]:
    monkeypatch.setattr(issuer_keys, "MIN_FETCH_SECONDS", 0)
    with stub_issuer() as server:
        yield server


def test_principal_has_mapped_roles_and_only_the_claims_of_the_user() -> None:
    mapping = (("eu", "europe"), ("ops", "admin"))
    gateway = Gateway(APP.provider(group_roles=mapping))
    claims = {"groups": ["eu", "admin"], "id": 7, "staff": False, "x": 0.5, "y": {}, "z": [1, None]}
    principal = gateway.log_in(APP.token(**claims, roles=["admin"], jti="1")).principal
    assert (principal.owner, principal.roles) == ((ACME, "app:ann"), ("europe", "reader"))
    assert dict(principal.claims) == {
        "aud": ("accel",), "groups": ("eu", "admin"), "id": ("7",), "iss": ("portal",),
        "roles": ("admin",), "staff": ("false",), "sub": ("ann",),
    }  # fmt: skip
    later = int(time.time()) + 30
    refreshed = APP.token(**claims, roles=["admin"], jti="2", nonce="n", iat=later, nbf=later)
    assert gateway.log_in(refreshed).principal == principal


@pytest.mark.parametrize(
    "changes",
    [
        *({name: None} for name in ("iss", "aud", "sub", "exp", "iat")),
        {"iss": "other"},
        {"iss": ["portal"]},
        {"aud": "other"},
        {"aud": [["accel"]]},
        {"aud": ["accel", "rival"]},
        {"sub": ""},
        {"sub": 7},
        {"sub": "a\nb"},
        {"sub": "a" * 256},
        {"exp": "9999999999"},
        {"exp": True},
        {"exp": float("nan")},
        {"exp": float("inf")},
        {"nbf": "now"},
        {"name": "a\0b"},
        {"name": ["\ud800"]},
        {"name": "x" * 20_000},
    ],
    ids=lambda changes: ascii(changes)[:30],
)
def test_token_with_invalid_claims_is_rejected(changes: dict[str, Any]) -> None:
    gateway = Gateway(APP.provider(), APP.provider(tenant="rival", audience="rival"))
    assert not gateway.rejects(APP.token(aud=["accel", "unknown"]))
    assert gateway.rejects(APP.token(**changes))


@pytest.mark.parametrize(
    "offsets",
    [
        {"iat": -100, "exp": -1},
        {"nbf": 900},
        {"iat": 0, "exp": 3601},
        {"iat": -YEAR},
        {"iat": YEAR, "exp": YEAR + 60},
    ],
    ids=str,
)
def test_token_with_invalid_times_is_rejected(offsets: dict[str, int]) -> None:
    now = int(time.time())
    times = {name: now + offset for name, offset in offsets.items()}
    assert Gateway(APP.provider()).rejects(APP.token(**times))


def test_token_without_a_valid_asymmetric_signature_is_rejected() -> None:
    def part(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    def unsigned(algorithm: object) -> str:
        return ".".join(part(json.dumps(x).encode()) for x in ({"alg": algorithm}, APP.claims()))

    gateway, symmetric = Gateway(APP.provider()), unsigned("HS256")
    header, _, signature = APP.token().split(".")
    for token in (
        Signer().token(),
        unsigned("none") + ".",
        unsigned("ES256") + ".",
        f"{unsigned(['ES256'])}.{signature}",
        f"{unsigned('RS256')}.{signature}",
        f"{symmetric}.{part(hmac.digest(APP.pem.encode(), symmetric.encode(), 'sha256'))}",
        f"{header}.{APP.token(sub='ben').split('.')[1]}.{signature}",
        f"{header}.{part(b'[]')}.{signature}",
        f"{header}.{part(b'[' * 5000)}.{signature}",
        "ey.é.",
    ):
        assert gateway.rejects(token), token


def test_rsa_and_ed25519_keys_are_supported() -> None:
    keys = {
        "RS256": rsa.generate_private_key(65537, 2048),
        "EdDSA": ed25519.Ed25519PrivateKey.generate(),
    }
    gateway = Gateway(APP.provider(public_keys=tuple(map(pem_of, keys.values()))))
    for algorithm, key in keys.items():
        assert not gateway.rejects(jwt.encode(APP.claims(), jwt.Key.load(key, algorithm)))


def test_key_set_yields_only_public_signature_keys() -> None:
    others = [{"kty": "oct", "k": "c2VjcmV0"}, APP.jwk | {"use": "enc"}, {"kty": "RSA"}, 7]
    (key,) = parse_key_set({"keys": [*others, APP.jwk]})
    assert (key, key.key_id) == (parse_pem(APP.pem), "first")


def test_issuer_and_audience_of_two_tenants_select_neither() -> None:
    assert Gateway(APP.provider(), APP.provider(tenant="rival")).rejects(APP.token())


def test_subject_cannot_take_the_name_of_an_existing_user() -> None:
    gateway = Gateway(APP.provider())
    gateway.users["app:ann"] = User(name="app:ann", tenant=ACME, token_sha256="")
    assert gateway.rejects(APP.token())


@pytest.mark.parametrize(
    "providers",
    [
        (),
        (APP.provider(public_keys=(Signer().pem,)),),
        (APP.provider(max_lifetime_seconds=60),),
        (APP.provider(audience="other"),),
    ],
    ids=["dropped", "key", "lifetime", "audience"],
)
def test_change_of_provider_ends_logins_and_cached_tokens(providers: Any) -> None:
    gateway, token = Gateway(APP.provider()), APP.token()
    login = gateway.log_in(token)
    gateway.declare(APP.provider(default_roles=("eu",), public_keys=(Signer().pem, APP.pem)))
    assert gateway.authenticator.check(login).roles == ("eu",)
    gateway.declare(*providers)
    assert gateway.has_ended(login)
    assert gateway.rejects(token)


def test_login_does_not_follow_its_provider_to_another_tenant() -> None:
    gateway = Gateway(APP.provider())
    login = gateway.log_in(APP.token())
    gateway.declare(APP.provider(tenant="rival"))
    assert gateway.has_ended(login)


def test_no_credential_outlives_the_token() -> None:
    gateway = Gateway(APP.provider())
    login = gateway.authenticator.authenticate(Password("jwt", APP.token()))
    assert login.bearer is not None
    tokens = login.bearer.removeprefix("Bearer "), gateway.authenticator.temporary_token(login)
    assert gateway.log_in(tokens[0]).session_id == login.session_id != ""
    assert not gateway.rejects(tokens[1])
    gateway.ahead = 1800
    assert gateway.has_ended(login)
    assert all(map(gateway.rejects, tokens))


def test_static_token_expires_and_rotation_does_not_extend_it() -> None:
    gateway, now_ms = Gateway(), int(time.time() * 1000)
    user = replace(User.with_token("ann", ACME, "old"), token_until_ms=now_ms + 600_000)
    gateway.users["ann"] = user
    login = gateway.log_in("old")
    gateway.ahead = 601
    assert gateway.has_ended(login)
    assert gateway.rejects("old")
    assert gateway.rejects(str(login.bearer).removeprefix("Bearer "))
    assert not user.token_verifiers(now_ms + 600_000)
    gateway.users["ann"] = user.rotated("new", now_ms, keep_old_ms=9_000_000)
    assert (gateway.rejects("old"), gateway.rejects("new")) == (True, False)


# The keys of an OIDC provider


def test_keys_are_discovered_and_follow_a_rotation(issuer: StubIssuer) -> None:
    old, new = Signer(issuer.url), Signer(issuer.url, "second")
    gateway = Gateway(old.provider(public_keys=()))
    issuer.publish(old)
    login = gateway.log_in(old.token(iat=None))
    assert gateway.rejects(new.token())
    issuer.publish(new)
    assert not gateway.rejects(new.token())
    assert gateway.has_ended(login)


def test_last_keys_stay_valid_while_the_provider_is_down(issuer: StubIssuer) -> None:
    signer = Signer(issuer.url)
    gateway = Gateway(signer.provider(public_keys=()))
    issuer.publish(signer)
    login = gateway.log_in(signer.token())
    issuer.documents.clear()
    assert gateway.rejects(Signer(issuer.url, "unknown").token())
    assert not gateway.has_ended(login)
    assert not gateway.rejects(signer.token(sub="ben"))


@pytest.mark.parametrize(
    "changes",
    [
        {"issuer": "https://other.example"},
        {"jwks_uri": "http://other.example/keys"},
        {"jwks_uri": 1},
    ],
    ids=str,
)
def test_invalid_metadata_is_rejected(issuer: StubIssuer, changes: dict[str, Any]) -> None:
    issuer.publish(APP)
    assert fetch_keys(issuer.url)
    issuer.metadata.update(changes)
    with pytest.raises(ProviderUnavailable) as raised:
        fetch_keys(issuer.url)
    assert raised.value.__cause__ is None  # No request was attempted.


def test_unknown_key_ids_are_fetched_at_a_bounded_rate_and_old_keys_are_refreshed() -> None:
    now, fetched_at = [0.0], []
    published = [parse_key_set({"keys": [APP.jwk]})]

    def fetch(_: str) -> Any:
        fetched_at.append(now[0])
        return published[0]

    def sleep(seconds: float) -> None:
        now[0] += seconds

    keys = IssuerKeys("issuer", fetch, lambda: now[0], sleep)
    assert [len(keys.find(key_id)) for key_id in ("first", "a", "first", "b")] == [1, 0, 1, 0]
    assert fetched_at == [step * issuer_keys.MIN_FETCH_SECONDS for step in range(3)]
    published[0] = ()
    now[0] += issuer_keys.REFRESH_SECONDS + 1
    wait_until(lambda: not keys.current())


def test_hung_provider_delays_only_tokens_with_unknown_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(issuer_keys, "MAX_WAITING", 1)
    monkeypatch.setattr(issuer_keys, "MAX_WAIT_SECONDS", 600)
    hangs, released = threading.Event(), threading.Event()
    results = [parse_key_set({"keys": [APP.jwk]})]

    def fetch(_: str) -> Any:
        if not results:
            hangs.set()
            released.wait()
            raise ProviderUnavailable("timed out")
        return results.pop()

    keys = IssuerKeys("issuer", fetch, lambda: 0.0, lambda _: None)
    assert keys.find("first")
    waiting = threading.Thread(target=keys.find, args=("unknown",))
    waiting.start()
    try:
        wait_until(lambda: hangs.is_set() and not keys._waiting._value)
        assert keys.find("first") == keys.current() != ()
        assert not keys.find("one waiter too many")
    finally:
        released.set()
        waiting.join()


# Limits for each subject


def test_rate_limit_applies_to_each_subject_separately() -> None:
    now, table = [0.0], Gateway(APP.provider(statements_per_second=2)).table
    rates, ann = UserRates(clock=lambda: now[0]), Principal("app:ann", ACME)
    assert sum(rates.try_admit(ann, table) for _ in range(50)) == 2 * user_rates.BURST_SECONDS
    for principal in ann, Principal("ben", ACME, impersonator="app:ann"):
        with pytest.raises(ResourceExhausted) as raised:
            rates.admit(principal, table)
        assert raised.value.retry_after_ms == 500
    assert rates.try_admit(Principal("app:ben", ACME), table)
    assert all(rates.try_admit(Principal("app", ACME), table) for _ in range(50))
    now[0] += 0.5
    assert [rates.try_admit(ann, table) for _ in range(2)] == [True, False]


def test_memory_does_not_grow_with_the_number_of_subjects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(user_rates, "MAX_USERS", 20)
    monkeypatch.setattr(web_tokens, "CACHE_BUDGET", CacheBudget(20, 40 * 1024))
    gateway, rates = Gateway(APP.provider()), UserRates()
    tokens = [APP.token(sub=f"customer-{number}") for number in range(300)]
    gateway.log_in(tokens[0])
    tracemalloc.start()
    try:
        for token in tokens:
            rates.admit(gateway.log_in(token).principal, gateway.table)
        mine = [tracemalloc.Filter(True, f"*/{n}.py") for n in ("web_tokens", "providers")]
        used = sum(one.size for one in tracemalloc.take_snapshot().filter_traces(mine).traces)
    finally:
        tracemalloc.stop()
    assert used < 60 * 1024
    assert len(rates._used_until[ACME]) == 20


def test_one_subject_cannot_use_up_the_logins_of_its_tenant() -> None:
    delays: list[float] = []
    limiter, quota = login_limits.LoginRateLimiter(lambda: 0.0, delays.append), Quota()

    def reconnect() -> None:
        for _ in range(1000):
            limiter.admit(ACME, quota, "app:ann")

    with pytest.raises(ResourceExhausted):
        reconnect()
    delays.clear()
    limiter.admit(ACME, quota, "app:ben")
    assert not delays


def test_one_user_cannot_evict_the_bound_values_of_another() -> None:
    bindings, handle = Bindings(), StatementHandle(tenant=ACME, sql="", name="own")
    bindings.store(replace(handle, parameters=b"1"), "app:ann")
    for number in range(8):
        bindings.store(replace(handle, name=str(number), parameters=bytes(2**20)), "app:ben")
    assert bindings.latest(handle).parameters == b"1"
    assert not bindings.latest(replace(handle, name="0")).parameters
