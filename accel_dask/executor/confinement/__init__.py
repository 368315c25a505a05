"""Limits on an executor's file access, memory and lifetime.

Start reading at `landlock`.
"""
