"""Tracks which executors serve which epochs, by watching the metastore.

Start reading at `cache`.
"""
