"""The data, queries, clients and servers of the dashboard benchmarks."""
