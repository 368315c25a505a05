"""The files of a shard's source: checked, and read right. Entry: `source_files`."""
