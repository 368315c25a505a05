"""Position deletes: the rows that a table's delete files remove from its data files."""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

from collections.abc import Sequence

import duckdb

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.snapshot import DataFile
from accel_dask.model.names import quoted_text
from accel_dask.readers.source_files import DELETED_ROWS, PathOf, file_list, local_path


def collect_deletes(
    connection: duckdb.DuckDBPyConnection,
    files: Sequence[DataFile],
    deleted_rows: str = DELETED_ROWS,
    path_of: PathOf = local_path,
) -> int:
    """Collect the rows of all position delete files into one relation. Return the row count.

    `deleted_rows` names the relation. The relation is a temporary table if the default name is
    used, and a view otherwise.

    The snapshot associates each delete file with certain data files. A delete file may also have
    entries for other data files, such as newer files or files of other shards. Those entries are
    ignored.
    """
    pairs = [
        f"({quoted_text(path_of(delete.path))}, {quoted_text(path_of(file.path))}, "
        f"{quoted_text(local_path(file.path))}, {file.record_count})"
        for file in files
        for delete in file.deletes
        if delete.equality is None
    ]
    if not pairs:
        return 0
    paths = sorted({path_of(d.path) for file in files for d in file.deletes if d.equality is None})
    schema = (
        "schema=MAP {'file_path': {name: 'c0', type: 'VARCHAR', default_value: NULL}, "
        "'pos': {name: 'c1', type: 'BIGINT', default_value: NULL}}"
    )
    # In a cold executor, a table would use memory for the lifetime of the database.
    kind = "TEMP TABLE" if deleted_rows == DELETED_ROWS else "VIEW"
    try:
        connection.execute(
            f"CREATE OR REPLACE {kind} {deleted_rows} AS "
            "SELECT DISTINCT p.file AS file, d.c1 AS position "
            f"FROM read_parquet({file_list(paths)}, {schema}, filename='accel_file') AS d "
            f"JOIN (VALUES {', '.join(pairs)}) AS p(delete_file, file, location, rows) "
            "ON d.accel_file = p.delete_file "
            "AND regexp_replace(d.c0, '^file:(//(localhost)?)?/', '/') = p.location "
            "AND d.c1 >= 0 AND d.c1 < p.rows"
        )
    except (duckdb.InvalidInputException, duckdb.IOException) as error:
        raise ValidationFailed(f"Could not read a position delete file: {error}") from error
    counted = connection.execute(f"SELECT count(*) FROM {deleted_rows}").fetchone()
    assert counted is not None
    return int(counted[0])
