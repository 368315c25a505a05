"""What the stages share: the request, its options and limits, and its deadline."""
