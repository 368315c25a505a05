"""Incrementally updated views of the cluster's records.

The cost of an update does not depend on the size of the cluster. Start reading at the module
`view`.
"""
