"""A query as it was asked: its options, limits and deadline. Entry: `query`."""
