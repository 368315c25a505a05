"""The `accel-dask sql` command, an interactive SQL prompt. Start reading at `command`."""
