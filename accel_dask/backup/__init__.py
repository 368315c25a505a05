"""Backs up a cluster's metastore and uploaded files to one file, and restores them.

`archive.py` defines the file, `create.py` writes it and `restore.py` reads it.
"""
