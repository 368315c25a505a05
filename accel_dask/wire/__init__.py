"""The wire protocols between clients, gateways and executors.

Start reading at `frames`.
"""
