"""Caches plans by statement and by statement form. Start reading at `plans.PlanCache`."""
