"""Encodes and decodes values in PostgreSQL's text and binary formats."""
