"""Name resolution, performed once per statement for all passes. Start at `scopes.Names`."""
