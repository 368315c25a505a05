"""The gateway's own background queries, which warm the result cache and verify results.

Start with `background.py`.
"""
