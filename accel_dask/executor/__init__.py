"""The executor, a process that runs one tenant's queries on the shards of one host.

Each query arrives as a *ticket*, which is a request that a gateway has signed. A *hot* executor
reads shard files in memory, and a *cold* executor reads the source's files. If a query needs shards
on several hosts, one executor requests partial results (*parts*) from the others (its *peers*).

Start reading at `main`.
"""
