"""Turns publish requests into open epochs, which `reconcile` advances. Start with `requests`."""
