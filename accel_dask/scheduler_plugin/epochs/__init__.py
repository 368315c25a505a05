"""Creates new epochs from publish requests. `reconcile` then gets them loaded and served.

Start reading at `requests`.
"""
