"""Running a plan on executors: tickets, retries, streams. Entry: `execute`."""
