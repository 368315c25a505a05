"""Fetching the parts of a query from the tenant's other executors.

Start reading at `inputs`.
"""
