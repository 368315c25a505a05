"""The loader: a process that builds and validates one shard file.

The module `run` starts the process, and the module `main` is its entry point.
"""
