"""Name resolution, performed once per statement for all passes.

Start reading at `scopes.Names`.
"""
