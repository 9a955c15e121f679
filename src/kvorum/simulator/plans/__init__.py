"""Simulation plans: generating them from a seed, storing them, and minimizing failing ones.

A plan lists the cluster, faults and operations of one simulation.
"""
