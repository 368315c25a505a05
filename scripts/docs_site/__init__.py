"""Generates the reference pages from the code. Start at `reference`."""
