"""Translates PostgreSQL queries to DuckDB SQL with the same meaning. Start reading at `queries`.

Names and types are resolved by PostgreSQL's rules. A construct is rejected if it has no translation
rule, so the client's text is never passed through unchanged.
"""
