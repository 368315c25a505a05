"""The Flight SQL protocol, with one module per command. The entry point is `server`."""
