"""Tests that deletion vectors decode as they do in pyroaring, which pyiceberg uses."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

import duckdb
import pytest
from bitmaps import append_vector, bitmap_of

from accel_dask.errors import SnapshotGone, ValidationFailed
from accel_dask.model.datasets.snapshot import DataFile, DeletionVector
from accel_dask.readers.deletion_vectors import collect_vectors, deleted_bits


def file_with(rows: int, deleted: int) -> DataFile:
    vector = DeletionVector(record_count=deleted)
    return DataFile(path="/a.parquet", size_bytes=1, record_count=rows, deletion_vector=vector)


def positions_in(bits: bytes) -> set[int]:
    text = "".join(f"{byte:08b}" for byte in bits)
    return {position for position, bit in enumerate(text) if bit == "1"}


@pytest.mark.parametrize("seed", range(12))
def test_decodes_every_container_type(seed: int) -> None:
    draw = random.Random(seed)
    rows = draw.choice([1, 7, 8, 65536, 65537, 300_000])
    positions: set[int] = set()
    for start in range(0, rows, 65536):  # Sparse, dense, runs, full or empty.
        end = min(rows, start + 65536)
        share = draw.choice([0, 0.001, 0.04, 0.5, 1])
        positions |= set(draw.sample(range(start, end), int(share * (end - start))))
        first = draw.randrange(start, end)
        positions |= set(range(first, min(end, first + draw.choice([0, 1, 9, 20_000]))))
    bits = deleted_bits(bitmap_of(positions), file_with(rows, len(positions)))
    assert len(bits) == -(-rows // 8)
    assert positions_in(bits) == positions


def test_rejects_out_of_range_positions_and_wrong_counts() -> None:
    for positions, rows, told in (({3, 9}, 9, 2), ({3, 2**33}, 9, 2), ({3, 4}, 9, 1), ({3}, 9, 2)):
        with pytest.raises(ValidationFailed, match=r"vector of /a\.parquet"):
            deleted_bits(bitmap_of(positions), file_with(rows, told))


def test_corrupt_bitmap_is_never_misread() -> None:
    draw = random.Random(5)
    positions = set(draw.sample(range(200_000), 9000)) | set(range(70_000, 90_000))
    good, file = bitmap_of(positions), file_with(200_000, len(positions))
    for cut in (0, 3, 4, 11, 20, len(good) // 2, len(good) - 1):
        with pytest.raises(ValidationFailed):
            deleted_bits(good[:cut], file)
    with pytest.raises(ValidationFailed, match=r"a\.parquet.*bytes"):
        deleted_bits(good + b"\0", file)
    for at in range(24):  # The counts, container types and keys.
        wrong = bytearray(good)
        wrong[at] ^= 0xFF
        with pytest.raises(ValidationFailed):
            deleted_bits(bytes(wrong), file)


def test_reads_and_verifies_vectors_in_a_shared_file(tmp_path: Path) -> None:
    place = tmp_path / "v.bin"
    vectors = [append_vector(place, positions) for positions in ({0, 2}, {1})]
    vectors.append(DeletionVector(record_count=1, inline=bitmap_of({2})))
    files = [
        replace(file_with(3, 1), path=f"/{number}", deletion_vector=vector)
        for number, vector in enumerate(vectors)
    ]
    stored = place.read_bytes()
    with duckdb.connect() as engine:
        assert collect_vectors(engine, files, "vectors") == 4
        bits = engine.sql("SELECT file, deleted::VARCHAR FROM vectors ORDER BY file").fetchall()
        assert bits == [("/0", "10100000"), ("/1", "01000000"), ("/2", "00100000")]
        place.write_bytes(stored[:20] + b"?" + stored[21:])
        with pytest.raises(ValidationFailed, match=r"v\.bin is damaged"):
            collect_vectors(engine, files, "vectors")
        place.unlink()
        with pytest.raises(SnapshotGone, match=r"v\.bin"):
            collect_vectors(engine, files, "vectors")
