"""Receipts, history and statistics of finished queries. Start reading at `observations`."""
