"""Turns publish requests into open epochs, which `reconcile` advances.

Start reading at `requests`.
"""
