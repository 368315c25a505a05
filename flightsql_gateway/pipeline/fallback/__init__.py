"""Runs queries on a fallback engine when they cannot run in memory.

Start reading at `request`.
"""
