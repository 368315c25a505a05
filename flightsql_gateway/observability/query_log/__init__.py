"""The gateway's part of the query log and the audit log. Start reading at `log`."""
