"""Enforcement of memory and CPU budgets with the kernel's facilities.

Start reading at `enforcer`.
"""
