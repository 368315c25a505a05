"""Flight SQL: one file for each command. Entry: `server`."""
