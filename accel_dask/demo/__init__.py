"""The demo, the noisy-neighbor drill, and helpers for tests and benchmarks.

Start reading at `steps`.
"""
