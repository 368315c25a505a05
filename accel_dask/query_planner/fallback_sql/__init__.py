"""A gated statement in the dialects of OLAP engines. Entry: `compile`."""
