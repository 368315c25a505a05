"""Column operations, including the `str`, `dt`, `struct` and `list` accessors."""
