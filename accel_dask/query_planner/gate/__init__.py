"""The gate, which accepts one read-only statement and rejects all else.

Start reading at `parse`.
"""
