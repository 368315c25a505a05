"""A host of the cluster, which runs in a Dask worker and its nanny.

Start reading at `plugin`.
"""
