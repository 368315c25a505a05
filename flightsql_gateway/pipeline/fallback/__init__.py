"""Runs queries at a fallback engine when they cannot run in memory. Start at `request`."""
