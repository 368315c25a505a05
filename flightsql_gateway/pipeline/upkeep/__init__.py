"""Queries that the gateway runs by itself, to warm and to verify reused results.

Start with `background.py`.
"""
