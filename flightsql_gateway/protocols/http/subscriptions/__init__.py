"""`/v1/subscriptions`: sends a dashboard's tiles as server-sent events whenever their rows change.

A *tile* is one query of a dashboard. Each subscriber (`stream.py`) takes the current snapshot of
its tenant's epochs (`snapshots.py`), and requests all of its tiles at that snapshot. The tenant's
feed (`feed.py`) evaluates each distinct tile once (`evaluation.py`). The subscriber then sends the
tiles that its client lacks. Nothing is queued for a subscriber, so a slow client skips the states
that it has missed.
"""
