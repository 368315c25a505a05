"""The result cache. Each key identifies the data that was read, so entries are never stale."""
