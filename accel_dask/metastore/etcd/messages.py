"""The client's message classes for etcd's v3 gRPC API. They are built from the table below.

The field numbers are from etcd's `api/etcdserverpb/rpc.proto` and `api/mvccpb/kv.proto`.
"""

from __future__ import annotations

from typing import Any, Final

from accel_dask.wire.protobuf import message_classes

_TABLE: Final = """
ResponseHeader: uint64 cluster_id=1, uint64 member_id=2, int64 revision=3, uint64 raft_term=4
KeyValue: bytes key=1, int64 create_revision=2, int64 mod_revision=3, int64 version=4,
    bytes value=5, int64 lease=6
Event: int32 type=1, KeyValue kv=2

RangeRequest: bytes key=1, bytes range_end=2, int64 limit=3, int64 revision=4,
    bool serializable=7, bool keys_only=8, bool count_only=9
RangeResponse: ResponseHeader header=1, KeyValue* kvs=2, bool more=3, int64 count=4
PutRequest: bytes key=1, bytes value=2, int64 lease=3
PutResponse: ResponseHeader header=1
DeleteRangeRequest: bytes key=1, bytes range_end=2
DeleteRangeResponse: ResponseHeader header=1, int64 deleted=2
RequestOp: RangeRequest request_range=1, PutRequest request_put=2,
    DeleteRangeRequest request_delete_range=3
ResponseOp: RangeResponse response_range=1, PutResponse response_put=2,
    DeleteRangeResponse response_delete_range=3
Compare: int32 result=1, int32 target=2, bytes key=3, int64 create_revision=5,
    int64 mod_revision=6, bytes range_end=64
TxnRequest: Compare* compare=1, RequestOp* success=2, RequestOp* failure=3
TxnResponse: ResponseHeader header=1, bool succeeded=2, ResponseOp* responses=3
CompactionRequest: int64 revision=1, bool physical=2
CompactionResponse: ResponseHeader header=1

WatchCreateRequest: bytes key=1, bytes range_end=2, int64 start_revision=3, bool fragment=8
WatchProgressRequest:
WatchRequest: WatchCreateRequest create_request=1, WatchProgressRequest progress_request=3
WatchResponse: ResponseHeader header=1, int64 watch_id=2, bool created=3, bool canceled=4,
    int64 compact_revision=5, string cancel_reason=6, bool fragment=7, Event* events=11

LeaseGrantRequest: int64 TTL=1, int64 ID=2
LeaseGrantResponse: ResponseHeader header=1, int64 ID=2, int64 TTL=3, string error=4
LeaseRevokeRequest: int64 ID=1
LeaseRevokeResponse: ResponseHeader header=1
LeaseKeepAliveRequest: int64 ID=1
LeaseKeepAliveResponse: ResponseHeader header=1, int64 ID=2, int64 TTL=3

AuthenticateRequest: string name=1, string password=2
AuthenticateResponse: ResponseHeader header=1, string token=2

StatusRequest:
StatusResponse: ResponseHeader header=1, string version=2, int64 dbSize=3, uint64 leader=4,
    uint64 raftIndex=5, uint64 raftTerm=6, string* errors=8
"""

_CLASSES: Final = message_classes("accel_dask.metastore.etcd", _TABLE)


def __getattr__(name: str) -> Any:
    """Return the message class called `name`."""
    if name not in _CLASSES:
        raise AttributeError(f"There is no etcd message named {name}.")
    return _CLASSES[name]


DELETE: Final = 1
"""`Event.type` of a deletion."""

EQUAL: Final = 0
LESS: Final = 2
"""Values of `Compare.result`."""

CREATE: Final = 1
MOD: Final = 2
"""Values of `Compare.target`."""
