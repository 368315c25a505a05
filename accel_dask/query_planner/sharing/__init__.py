"""Computes several tiles of a dashboard in one statement, which is called a shared scan.

`tiles` describes one aggregating statement with the help of `aliases`, `conditions` and `results`.
`scans` combines the descriptions.
"""
