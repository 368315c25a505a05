"""Runs the roles of one machine in a cluster of several, and writes the files that they need.

Start reading at `launch` for `accel-dask serve`, and at `folders` for `accel-dask cluster init`.
"""
