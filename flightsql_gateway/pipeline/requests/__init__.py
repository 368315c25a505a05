"""The types that all stages share: the request, its options and limits, and its deadline."""
