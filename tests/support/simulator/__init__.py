"""A cluster of any size on virtual time. Entry: `simulation`.

Masters, hosts and gateways decide by the product's own code, each on a view that is as late as the
network makes it. Simulated are the store, the network, sources, loaders and executors.
"""
