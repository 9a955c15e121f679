"""SearchVectors: the exact search for the nearest neighbors in a vector index.

``search.py`` is the operation, and ``owner.py`` scores the vectors on the nodes that store them.

Entries are read from one replica only. If a damaged engine hides an entry, searches can miss its
item until the scrub has found the damage.
"""
