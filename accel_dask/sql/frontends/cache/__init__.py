"""The translation cache that both dialects use. The entry point is `translations`."""
