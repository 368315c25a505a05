"""Values in the text and binary formats of PostgreSQL."""
