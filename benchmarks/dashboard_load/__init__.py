"""The data, queries, clients and servers of `benchmarks/dashboards.py`."""
