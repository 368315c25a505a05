"""Queries that memory does not answer, at the OLAP engine behind it. Entry: `governor`."""
