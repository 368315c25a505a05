"""Views of the cluster's records that are updated incrementally.

The cost of an update does not depend on the size of the cluster. Start with `view`.
"""
