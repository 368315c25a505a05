"""Incremental views, in which the cost of a change does not depend on the size of the cluster.

Start with `view`.
"""
