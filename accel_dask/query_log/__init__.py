"""The files of the query log and the audit log: writing, reading, retention and verification.

Start reading at `files`.
"""
