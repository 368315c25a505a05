"""Grouping, binning and moving windows. Start reading at `groupby`."""
