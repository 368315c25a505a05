"""The gateway's registration in the metastore."""
