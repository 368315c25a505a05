"""Compilation of frames to SQL, which this package calls *lowering*. Start reading at `rows`."""
