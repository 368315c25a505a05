"""The gate, which accepts only a single read-only statement. Start reading at `parse`."""
