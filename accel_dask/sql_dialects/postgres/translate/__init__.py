"""Translates PostgreSQL queries to DuckDB SQL with the same meaning. Start reading at `queries`.

Every name is resolved and every expression is typed by PostgreSQL's rules. No text is passed
through: a construct without a translation rule is rejected.
"""
