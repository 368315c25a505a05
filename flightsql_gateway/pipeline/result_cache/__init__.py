"""The result cache. It is keyed by the content that a query reads, so it is never stale."""
