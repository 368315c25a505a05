"""The HTTP protocol: a JSON API, subscriptions, the web console and the Model Context Protocol.

`application.py` lists the routes. All handlers run on one event loop, and must never block it.
They call the pipeline through `HttpCall.in_thread`.
"""
