"""Access to the object stores that contain source files.

Start reading at `objects.Objects`.
"""
