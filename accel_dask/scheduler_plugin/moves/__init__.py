"""Moves replicas between live hosts without interrupting queries, and supports autoscaling.

Start with `steps.py`, which carries out a move. `drains.py` and `rebalancing.py` decide which moves
to begin, and `mover.py` runs these decisions in the control loop. `demand.py` computes how many
hosts the cluster needs, and `dask_scaling.py` connects all of this to Dask's scaling methods.
"""
