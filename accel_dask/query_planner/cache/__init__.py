"""The cache of plans, by statement and by statement form. The entry point is `plans.PlanCache`."""
