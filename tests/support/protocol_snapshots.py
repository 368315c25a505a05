"""Describes the current protocol, for comparison with the snapshots in `tests/model/protocols/`.

After raising `PROTOCOL`, write the new version's snapshot, and never change an earlier one:

    .venv/bin/python tests/support/protocol_snapshots.py
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
from msgspec import inspect
from simulated_world import World, make_dataset, shard_task

from accel_dask.errors import StaleEpoch
from accel_dask.metastore.blobs import BlobHeader
from accel_dask.metastore.keys import key_of
from accel_dask.model.cluster import RECORD_TYPES
from accel_dask.model.codec import encode
from accel_dask.model.datasets.load_plan import LoadOrder, LoadPlan, ShardManifest
from accel_dask.model.gateway_reports import GatewayReport
from accel_dask.model.heat import DatasetLedger, HeatReport
from accel_dask.model.ids import EpochNumber, ShardId, TenantId
from accel_dask.model.reachability import ProbeReply
from accel_dask.model.rollup_workload import RollupLedger, WorkloadReport
from accel_dask.model.serving.measured import Measured
from accel_dask.model.serving.ticket import EpochToken, Ticket, sign, tenant_key
from accel_dask.model.versions import PROTOCOL
from accel_dask.wire import frames, results
from accel_dask.wire.frames import FrameKind
from flightsql_gateway.authentication.session_tokens import SessionClaims
from flightsql_gateway.protocols.flight_sql.handles import StatementHandle

DIRECTORY: Final = Path(__file__).parents[1] / "model" / "protocols"
MESSAGES: Final[dict[str, type]] = {
    **RECORD_TYPES,
    "blob_header": BlobHeader,
    "dataset_ledger": DatasetLedger,
    "gateway_report": GatewayReport,
    "heat_report": HeatReport,
    "load_order": LoadOrder,
    "load_plan": LoadPlan,
    "measured": Measured,
    "workload_report": WorkloadReport,
    "probe_reply": ProbeReply,
    "rollup_ledger": RollupLedger,
    "session_claims": SessionClaims,
    "shard_manifest": ShardManifest,
    "statement_handle": StatementHandle,
    "ticket": Ticket,
}
"""Everything that one process writes and a process of another version may read."""
REQUIRED: Final = "required "
KEY: Final = tenant_key(bytes(32), TenantId("acme"))
BATCH: Final = pa.record_batch({"n": [1, None], "s": ["a", "b"]})
TICKET: Final = Ticket(
    version=PROTOCOL,
    query_id="q",
    tenant=TenantId("acme"),
    sql="SELECT 1",
    tokens=(EpochToken(dataset="flights", epoch=EpochNumber(1), shards=(ShardId("a"),)),),
    expires_at_ms=2**42,
    timeout_ms=1000,
    max_result_rows=10,
)


def fields_of(messages: dict[str, type]) -> dict[str, str]:
    """Return the type of every field, at any depth, by its path."""
    return {
        path: described
        for name, cls in sorted(messages.items())
        for path, described in _describe(name, inspect.type_info(cls), "", ())
    }


def _describe(path: str, info: Any, prefix: str, outer: tuple[type, ...]) -> Iterator[Any]:
    options = info.types if isinstance(info, inspect.UnionType) else (info,)
    yield path, prefix + " | ".join(sorted(map(_name, options)))
    for option in options:
        if hasattr(option, "fields") and option.cls not in outer:
            tag = f"<{option.tag}>" if getattr(option, "tag", None) else ""
            for at, field in enumerate(option.fields):
                is_positional = isinstance(option, inspect.NamedTupleType)
                inner = f"{path}{tag}" + (f"[{at}]" if is_positional else f".{field.encode_name}")
                # An older reader rejects a tuple with more elements than it knows.
                required = REQUIRED if field.required or is_positional else ""
                yield from _describe(inner, field.type, required, (*outer, option.cls))
        for at, item in enumerate(getattr(option, "item_types", ())):
            yield from _describe(f"{path}[{at}]", item, REQUIRED, outer)
        if item := getattr(option, "item_type", None) or getattr(option, "value_type", None):
            yield from _describe(f"{path}[]", item, "", outer)


def _name(info: Any) -> str:
    if isinstance(info, inspect.EnumType):
        return " | ".join(sorted(repr(member.value) for member in info.cls))
    if isinstance(info, inspect.LiteralType):
        return " | ".join(sorted(map(repr, info.values)))
    return type(info).__name__.removesuffix("Type").lower()


def breaking_changes(old: dict[str, str], new: dict[str, str]) -> list[str]:
    """Return the paths of the fields whose change prevents the versions from reading each other."""
    changed = [path for path, described in old.items() if new.get(path) != described]
    added = [
        path
        for path, described in new.items()
        if path not in old
        and described.startswith(REQUIRED)
        and path[: max(path.rfind("."), path.rfind("["))] in old
    ]
    return changed + added


def sample_frames() -> dict[str, bytes]:
    """Return one frame of each kind, as it is sent."""
    signed = sign(encode(TICKET), KEY)
    samples = {
        "TICKET": frames.frame(FrameKind.TICKET, signed),
        "PART": frames.frame(FrameKind.PART, signed),
        "SCHEMA": frames.frame(FrameKind.SCHEMA, BATCH.schema.serialize()),
        "BATCH": results.batch_frame(BATCH),
        "END": frames.end_frame(b""),
        "ERROR": frames.error_frame(StaleEpoch("Retry.")),
        "RESEND": frames.frame(FrameKind.RESEND, b""),
        "WAIT": frames.frame(FrameKind.WAIT, b""),
        "PING": frames.frame(FrameKind.PING, b""),
    }
    return {kind: b"".join(map(bytes, buffers)) for kind, buffers in samples.items()}


def sample_records() -> dict[str, Any]:
    """Return the records of a small cluster that serves one dataset, by their metastore keys."""
    world, dataset = World().begin(), make_dataset()
    world.declare(dataset)
    world.request(dataset)
    world.answer(dataset, [shard_task("a")], 1)
    world.gateway_applies("gateway-1")
    world.settle()
    world.request(dataset)
    entries = world.view.entries.items()
    return {key_of(path): json.loads(encode(entry.record)) for path, entry in entries}


def read_snapshots() -> dict[int, Any]:
    """Return the snapshot of each protocol version."""
    return {int(file.stem): json.loads(file.read_text()) for file in DIRECTORY.glob("*.json")}


if __name__ == "__main__":
    snapshot = {
        "fields": fields_of(MESSAGES),
        "frames": {kind: data.hex() for kind, data in sample_frames().items()},
        "records": sample_records(),
    }
    DIRECTORY.mkdir(exist_ok=True)
    (DIRECTORY / f"{PROTOCOL}.json").write_text(json.dumps(snapshot, indent=1) + "\n")
