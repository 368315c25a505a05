"""Validation that every metastore implementation applies to a transaction."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from accel_dask.errors import StoreError
from accel_dask.metastore.base import (
    MAX_REQUEST_BYTES,
    MAX_TRANSACTION_OPS,
    DeleteOp,
    Op,
    PutOp,
    Transaction,
)


def check_transaction(transaction: Transaction) -> None:
    """Raise `StoreError` if `transaction` is invalid or exceeds a limit."""
    _check_limits(transaction)
    puts = [op.key for op in transaction.ops if isinstance(op, PutOp)]
    if len(set(puts)) != len(puts):
        twice = sorted(key for key in set(puts) if puts.count(key) > 1)
        raise StoreError(
            f"A transaction can write each key only once, but this one writes {twice} twice."
        )
    for op in transaction.ops:
        if isinstance(op, DeleteOp):
            clash = [key for key in puts if covers(op, key)]
            if clash:
                raise StoreError(f"A transaction cannot both write and delete {clash}.")


def covers(op: DeleteOp, key: str) -> bool:
    """Return whether `op` deletes `key`."""
    return key.startswith(op.key) if op.prefix else key == op.key


def _check_limits(transaction: Transaction) -> None:
    count = max(len(transaction.compares), len(transaction.ops))
    if count > MAX_TRANSACTION_OPS:
        raise StoreError(
            f"The transaction has {len(transaction.compares)} comparisons and "
            f"{len(transaction.ops)} operations, but the limit is {MAX_TRANSACTION_OPS} of "
            "each. Split it, or store large content in a blob."
        )
    size = sum(
        len(op.key) + (len(op.value) if isinstance(op, PutOp) else 0) for op in transaction.ops
    )
    if size > MAX_REQUEST_BYTES:
        raise StoreError(
            f"The transaction has {size} bytes, but the limit is {MAX_REQUEST_BYTES}. Split it, "
            "or store large content in a blob."
        )


def batches(ops: Iterable[Op]) -> Iterator[tuple[Op, ...]]:
    """Divide `ops` into groups that each fit into one transaction."""
    batch: list[Op] = []
    total = 0
    for op in ops:
        size = len(op.key) + (len(op.value) if isinstance(op, PutOp) else 0)
        if batch and (len(batch) == MAX_TRANSACTION_OPS or total + size > MAX_REQUEST_BYTES // 2):
            yield tuple(batch)
            batch, total = [], 0
        batch.append(op)
        total += size
    if batch:
        yield tuple(batch)
