"""The records that decide who can read what: roles, grants and views. Start with `roles`."""
