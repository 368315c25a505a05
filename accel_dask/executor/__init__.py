"""The executor: one process per tenant and host that runs queries on shards.

Start reading at `main`.
"""
