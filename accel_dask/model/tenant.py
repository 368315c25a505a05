"""Tenants, their users and the quota that bounds everything done for them."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field, replace
from typing import ClassVar

from accel_dask.model.ids import Path, TenantId
from accel_dask.model.verifiers import Verifiers, verifiers_of

MIB = 1024 * 1024
MAX_CPU_WEIGHT = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """Upper bounds of one tenant. Nothing set means these small defaults, never infinity."""

    memory_bytes_per_host: int = 1024 * MIB
    """Shard files plus executor memory on any one host."""
    memory_bytes_on_all_hosts: int = 16 * 1024 * MIB
    """Shard files on all hosts together, each replica counted."""
    executor_memory_bytes: int = 384 * MIB
    """DuckDB's memory limit in the tenant's executor; part of the per-host budget."""
    threads: int = 2
    """DuckDB threads of one executor."""
    concurrency: int = 4
    """Queries that run at once in one executor, and through all gateways together."""
    queue_length: int = 64
    """Queries that may wait for a slot in one gateway."""
    queue_wait_ms: int = 2_000
    """How long a query may wait for its slot."""
    logins_per_second: int = 20
    """Logins a second of the tenant's users at one gateway, after twice as many at once; more
    wait."""
    deadline_ms: int = 10_000
    """Time of a query: queue, plan and run. It stands still while the client reads."""
    client_idle_ms: int = 60_000
    """How long an answer waits for its client to take more of it. It keeps its slot meanwhile."""
    transaction_hold_ms: int = 30_000
    """How long a replaced epoch stays in memory for transactions that have read it."""
    max_cpu_ms: int = 15_000
    """CPU time of one query in any one executor, over all its threads."""
    max_result_rows: int = 1_000_000
    """Rows of one answer."""
    max_result_bytes: int = 512 * MIB
    """Bytes of one answer, in Arrow buffers."""
    max_scan_rows: int = 200_000_000
    """Rows of all shards that one query reads, by their statistics, before it runs."""
    max_scan_bytes: int = 8 * 1024 * MIB
    """Bytes of the source's files behind all shards that one query reads."""
    max_gather_rows: int = 4_000_000
    """Rows that one query's coordinator may fetch from other executors, over all of its inputs.
    As many rows of three keys or numbers as `max_gather_bytes` holds: what is scarce is memory."""
    max_gather_bytes: int = 96 * MIB
    """Bytes that one query's coordinator may fetch from other executors, in Arrow buffers."""
    max_joins: int = 16
    """Joins in one statement, including those in its subqueries and CTEs."""
    max_set_operations: int = 64
    """UNION, INTERSECT and EXCEPT operators in one statement."""
    fallback_concurrency: int = 2
    """Queries of the tenant that one gateway has at OLAP engines at once."""
    fallback_deadline_ms: int = 30_000
    """Time of a query at an engine: waiting for a slot there, and run."""
    fallback_max_rows: int = 100_000
    """Rows of one answer of an OLAP engine."""
    fallback_max_bytes: int = 64 * MIB
    """Bytes of one answer of an OLAP engine, in Arrow buffers; the gateway holds them meanwhile."""
    load_threads: int = 2
    """DuckDB threads of one loader."""
    cpu_weight: int = 100
    """Share of a host's CPU against other tenants, after the guarantees; idle CPU is anybody's."""
    cpu_guarantee_percent: int = 5
    """Percent of one core that the tenant can always have on any one host."""
    cpu_limit_percent: int = 0
    """Percent of one core that the tenant never exceeds on any one host, even an idle one; 0: no
    such limit."""
    cold_memory_bytes: int = 384 * MIB
    """All memory of a cold executor; beside `memory_bytes_per_host`, and only on hosts that run
    one."""
    cold_threads: int = 1
    """DuckDB threads of a cold executor."""
    cold_concurrency: int = 2
    """Queries, and as many parts of queries, that run at once in a cold executor."""
    max_cold_scan_bytes: int = 512 * MIB
    """Bytes of the source's files behind the shards that one query reads cold."""

    def for_cold(self) -> Quota:
        """The quota of a cold executor; its engine gets what its process leaves of the memory."""
        return replace(
            self,
            executor_memory_bytes=self.cold_memory_bytes,
            threads=self.cold_threads,
            concurrency=self.cold_concurrency,
        )

    @property
    def shard_bytes_per_host(self) -> int:
        """What is left for shard files on a host, in bytes."""
        return self.memory_bytes_per_host - self.executor_memory_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Tenant:
    """A business unit with its own users, quota and executors."""

    KIND: ClassVar[str] = "tenant"

    tenant: TenantId
    quota: Quota = field(default_factory=Quota)

    @property
    def path(self) -> Path:
        return tenant_path(self.tenant)


@dataclass(frozen=True, slots=True, kw_only=True)
class OldToken:
    """A replaced token that is still accepted, so that its users can change over one by one."""

    sha256: str
    until_ms: int
    """Unix time."""
    verifiers: Verifiers | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class User:
    """Someone who may ask for one tenant's data. Tokens are random, so one hash is enough."""

    KIND: ClassVar[str] = "user"

    name: str
    tenant: TenantId
    token_sha256: str
    old_tokens: tuple[OldToken, ...] = ()
    verifiers: Verifiers | None = None
    """None: the token was made by an older version, and serves for Flight SQL alone."""

    @classmethod
    def with_token(cls, name: str, tenant: TenantId, token: str) -> User:
        """A user who can log in with `token` by every protocol."""
        verifiers = verifiers_of(name, token)
        return cls(name=name, tenant=tenant, token_sha256=hash_token(token), verifiers=verifiers)

    def token_verifiers(self, now_ms: int) -> dict[str, Verifiers]:
        """By their hashes, the verifiers of the tokens that are accepted at `now_ms`."""
        old = {token.sha256: token.verifiers for token in self.old_tokens}
        kept = {**old, self.token_sha256: self.verifiers}
        return {sha256: found for sha256 in self.token_hashes(now_ms) if (found := kept[sha256])}

    def token_hashes(self, now_ms: int) -> tuple[str, ...]:
        """Hashes of all tokens that are accepted at `now_ms`, the current one first."""
        if not self.old_tokens:
            return (self.token_sha256,)
        old = (token.sha256 for token in self.old_tokens if token.until_ms > now_ms)
        return (self.token_sha256, *old)

    def rotated(self, token: str, now_ms: int, keep_old_ms: int) -> User:
        """The user with another token. The current one is accepted for `keep_old_ms` more; with 0
        it ends now, with all that were replaced before it."""
        kept: tuple[OldToken, ...] = ()
        if keep_old_ms:
            before = (old for old in self.old_tokens if old.until_ms > now_ms)
            replaced = OldToken(
                sha256=self.token_sha256, until_ms=now_ms + keep_old_ms, verifiers=self.verifiers
            )
            kept = (*before, replaced)
        verifiers = verifiers_of(self.name, token)
        return replace(self, token_sha256=hash_token(token), verifiers=verifiers, old_tokens=kept)

    @property
    def path(self) -> Path:
        return user_path(self.name)


def tenant_path(tenant: TenantId) -> Path:
    return (Tenant.KIND, tenant)


def user_path(name: str) -> Path:
    return (User.KIND, name)


def hash_token(token: str) -> str:
    """The form in which a token is kept: SHA-256 in hex."""
    return hashlib.sha256(token.encode()).hexdigest()
