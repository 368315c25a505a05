"""The `accel-dask` command line.

Start reading at `main`.
"""
