"""Access to the object stores that contain source files. Start with `objects.Objects`."""
