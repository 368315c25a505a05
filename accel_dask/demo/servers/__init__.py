"""Database servers that end with the process that starts them, for tests and demos."""
