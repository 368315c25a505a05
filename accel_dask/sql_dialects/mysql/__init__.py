"""MySQL 8's SQL as the engine's, with the same meaning or not at all. Begin at `queries`.

What MySQL means depends on types, so each expression is translated together with its type. Only
what is named here is translated, and nothing of the client's text is passed on as it came.
"""
