"""The executor, a process that runs one tenant's queries on the shards of one host.

Each query arrives as a *ticket*, which is a request that a gateway has signed. A *hot* executor
reads shard files in memory, and a *cold* executor reads the source's files. A query can need shards
on several hosts. One executor then requests partial results (*parts*) from the other executors (its
*peers*).

Start reading at `main`.
"""
