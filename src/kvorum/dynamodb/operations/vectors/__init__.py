"""SearchVectors: the exact search for the nearest neighbors in a vector index.

``search.py`` is the operation, and ``owner.py`` scores the vectors on the nodes that store them.
"""
