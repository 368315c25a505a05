"""The loader: a process that builds and validates one shard file. `run` launches `main`."""
