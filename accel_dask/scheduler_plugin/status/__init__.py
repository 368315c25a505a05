"""Cluster status for operators: the summary, health checks and metrics.

Start reading at `summary`.
"""
