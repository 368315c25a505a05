"""Runs a machine's roles in a multi-machine cluster, and writes their configuration files.

Start reading at `launch` for `accel-dask serve`, and at `folders` for `accel-dask cluster init`.
"""
