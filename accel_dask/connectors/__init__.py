"""Connectors for data sources, and clients for fallback engines.

`connector` and `base` define what a connector implements; `registry` finds the installed ones.
"""
