"""Applies grants, row policies, masks and views to SQL statements. Start with `rewrite`."""
