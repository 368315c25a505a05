"""Fetch a query's partial results (*parts*) from the tenant's other executors.

Start reading at `inputs`.
"""
