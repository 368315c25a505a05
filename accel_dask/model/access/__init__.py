"""The records that decide who may read what: roles, grants and views. Start with `roles`."""
