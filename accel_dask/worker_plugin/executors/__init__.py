"""Starting, monitoring, suspending, resuming and stopping a host's executors.

Start reading at `keeper`, which supervises one executor. `pool` manages the processes.
"""
