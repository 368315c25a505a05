"""Simulates a cluster of any size in virtual time. Start with `simulation`.

Masters, hosts and gateways use the product's own decision code, each on a view that the network
delays. The metastore, the network, sources, loaders and executors are simulated.
"""
