"""Measure one tenant's latency while another tenant overloads the cluster.

Start reading at `drill`.
"""
