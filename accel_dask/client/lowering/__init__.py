"""Compilation of frames to SQL. Start reading at `rows`."""
