"""From Arrow answers to pandas, and where they came from. Entry: `materialize`."""
