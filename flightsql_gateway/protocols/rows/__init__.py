"""Encodes Arrow columns as PostgreSQL and MySQL rows, using Arrow and NumPy kernels.

`text` formats values as strings, and `cells` joins values and their lengths into rows.
"""
