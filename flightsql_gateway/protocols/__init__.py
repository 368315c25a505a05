"""The wire protocols. Each decodes requests for the pipeline and encodes the results."""
