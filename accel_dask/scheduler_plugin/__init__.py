"""The master, which runs in the Dask scheduler. Start with `controller` and `reconcile`."""
