"""Access to the object stores that contain source files, and the cluster's own files.

Start reading at `objects.Objects`.
"""
