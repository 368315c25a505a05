"""The host agent, which reconciles a host with the cluster's records.

Start reading at `agent`.
"""
