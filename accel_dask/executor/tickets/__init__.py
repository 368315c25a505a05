"""The network server through which an executor receives tickets.

Start reading at `server`.
"""
