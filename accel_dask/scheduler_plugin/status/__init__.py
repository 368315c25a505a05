"""Cluster status for operators: the summary, health checks and metrics. Start with `summary`."""
