"""Creates and drops automatic rollups according to the queries that gateways report.

Start reading at `advisor`.
"""
