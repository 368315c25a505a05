"""Starting, monitoring, restarting and stopping a host's executors.

Start reading at `pool`.
"""
