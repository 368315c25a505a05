"""The query planner, which turns SQL into a plan for the executors.

Start reading at `pipeline`.
"""
