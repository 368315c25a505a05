"""The wire protocols between clients, gateways and executors. Start at `frames`."""
