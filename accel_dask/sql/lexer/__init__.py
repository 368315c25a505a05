"""Reads SQL text without a parser: tokens, fingerprints, placeholders and redaction."""
