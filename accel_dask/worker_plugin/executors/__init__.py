"""Starting, monitoring, restarting and stopping a host's executors. Start at `pool`."""
