"""The `accel-dask` command line. Start at `main`."""
