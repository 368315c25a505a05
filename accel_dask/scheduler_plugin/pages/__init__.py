"""The operator pages on the Dask dashboard, and the webhook.

Start reading at `dashboard`.
"""
