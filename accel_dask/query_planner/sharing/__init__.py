"""Computes several tiles of a dashboard in one statement, which is called a shared scan.

`tiles` describes one aggregating statement, and `scans` combines the descriptions.
"""
