"""Write a million generated orders to orders.parquet in the current directory."""

from __future__ import annotations

import duckdb

duckdb.sql("""
    COPY (
        SELECT
            DATE '2025-01-01' + (i // 2740)::INTEGER AS day,
            ['Berlin', 'Lyon', 'Porto'][1 + i % 3] AS city,
            (20 + i % 50 + 30 * sin(i / 160000 + i % 3))::DECIMAL(8, 2) AS amount
        FROM range(1_000_000) AS t(i)
    ) TO 'orders.parquet'
""")
