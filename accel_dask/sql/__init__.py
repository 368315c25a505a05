"""The SQL compiler's front half: lexer, front ends, binder, rewrites and printers.

Start reading at `tree`. The planner in `accel_dask.query_planner` is the other half.
"""
