"""Records used to serve queries: replicas, executors, placements and tickets."""
