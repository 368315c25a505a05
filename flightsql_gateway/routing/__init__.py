"""Tracks which executors serve which epochs, by watching the metastore and probing executors.

Start reading at `cache`.
"""
