"""What makes a change cost as much as it touches, in a cluster of any size. Entry: `view`."""
