"""The noisy neighbour's drill: dashboards beside another tenant's worst day. Entry: `drill`."""
