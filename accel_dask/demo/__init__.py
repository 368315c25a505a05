"""The demo, the noisy-neighbor drill, and helpers for tests and benchmarks. Start at `steps`."""
