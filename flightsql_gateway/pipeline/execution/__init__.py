"""The execution stage: runs a plan on executors, with retries. Start reading at `execute`."""
