"""The gateway's own queries, which warm the result cache, verify results and check new epochs.

Start with `background.py`.
"""
