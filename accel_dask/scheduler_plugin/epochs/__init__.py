"""Creates a new epoch for each publish request. `reconcile` then loads and serves the epoch.

Start reading at `requests`.
"""
