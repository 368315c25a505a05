"""Temporary database and object store servers for tests and demos."""
