"""What a connection keeps from one statement to the next. Begin at `session`."""
