"""The formats of results over HTTP, and the conversion of JSON parameters."""
