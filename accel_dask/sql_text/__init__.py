"""Lexical operations on SQL strings that need no parser."""
