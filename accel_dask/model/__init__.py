"""The cluster's records and the rules for changing them. No I/O.

Start reading at `cluster`.
"""
