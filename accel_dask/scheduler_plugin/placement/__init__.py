"""Pure functions that assign shards and executors to hosts. Start with `hosts`."""
