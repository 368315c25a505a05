"""Lets the tiles of a dashboard page share one scan. Start reading at `stage`."""
