"""Translates MySQL 8 queries to DuckDB SQL with the same meaning. Start reading at `queries`.

MySQL's semantics depend on types, so each expression is translated together with its type. A
construct is rejected if it has no translation rule. The client's text is never passed through
unchanged.
"""
