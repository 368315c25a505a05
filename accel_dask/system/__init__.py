"""Operating system services: child processes, priorities, file ownership, logging, retries."""
