"""A SQL text's walk through the gateway. `service` is the way in, and calls in this order:

`admit` (deadline) - `local` (EXPLAIN, constants) - `planning` - `admission.slots` (slot) -
`executors.execute` or `fallback.governor` - `answer` (batches to the client) - `record` (receipt).

`describe` says what an answer will look like, before it is asked for.
"""
