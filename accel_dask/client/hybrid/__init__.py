"""Hybrid execution: a step that SQL cannot perform runs in pandas, if its input is small enough.

Read `dispatch` first. It intercepts every call on a lazy frame and chooses where the call runs.
`steps` records the calls, and replays them in pandas on fetched rows. `fidelity` decides whether
the result of a query is identical to the result of pandas.
"""
