"""Records that describe data: datasets, snapshots, epochs, load plans and column types."""
