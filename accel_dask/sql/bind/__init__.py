"""Name resolution. It runs once per statement, and all planner passes share the result.

Start reading at `scopes.Names`.
"""
