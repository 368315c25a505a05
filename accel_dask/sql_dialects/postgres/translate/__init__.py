"""Writes PostgreSQL's queries for the engine, so that they mean the same. Begin at `queries`.

Every name is resolved and every expression typed by PostgreSQL's rules. Nothing is passed through:
what has no rule here is refused.
"""
