"""The state that a client keeps between statements. The entry point is `session`."""
