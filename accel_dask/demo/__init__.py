"""The demo, the noisy-neighbor drill, and helpers for tests and benchmarks.

Wheels leave this package out, so only the commands `demo` and `drill` can import it.
Start reading at `steps`.
"""
