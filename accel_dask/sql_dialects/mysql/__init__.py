"""Translates MySQL 8 queries to DuckDB SQL with the same meaning. Start reading at `queries`.

MySQL's semantics depend on types, so each expression is translated together with its type. A
construct without a translation rule is rejected, and no client text is passed through unchanged.
"""
