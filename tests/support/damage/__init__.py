"""The damage drill: damages the files of real nodes, one fault at a time, under all kinds of table.

``faults.py`` injects the damage, ``workload.py`` judges what callers see, and ``drill.py`` checks
that the cluster returns to three good replicas without an operator.

Each fault flips a bit, zeroes a page, or truncates, deletes or replaces one file of a running or
stopped node. The drill checks every response, and then compares the files of all replicas. It
restarts a node that has crashed, and one that has not met its damage yet, but repairs nothing. It
does not damage ``topology.json`` or lock files.
"""
