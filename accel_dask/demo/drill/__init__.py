"""Measure the latency of one tenant (the *victim*) while a *noisy* tenant overloads the cluster.

Each way of overloading the cluster is called an *attack*. Start reading at `drill`.
"""
