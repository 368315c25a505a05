"""Running queries and converting their results to pandas. Start reading at `materialize`."""
