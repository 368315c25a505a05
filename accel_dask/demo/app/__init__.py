"""The example application: a dashboard that shows each airline its own flights.

`backend` is the part that an application developer writes, and `statements` has the SQL. The page's
source is in `web/src/example`. `hosting` prepares the cluster and runs the backend for the demo.
"""
