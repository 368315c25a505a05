"""The code that turns a Dask worker and its nanny into a host.

Start reading at `plugin`.
"""
