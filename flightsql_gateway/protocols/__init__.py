"""The wire protocols: each decodes requests for the pipeline and encodes its results."""
