"""Arrow's columns as the rows of PostgreSQL's and MySQL's protocols, by Arrow and NumPy kernels.

`text` writes values as text, and `cells` joins values and their lengths to rows.
"""
