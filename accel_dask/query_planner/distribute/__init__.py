"""Splits a query into parts for several executors and merges their results.

Start reading at `split`.
"""
