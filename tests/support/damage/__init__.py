"""The damage drill: damages the files of real nodes, one fault at a time, under all kinds of table.

``faults.py`` injects the damage, ``workload.py`` judges what callers see, and ``drill.py`` checks
that the cluster returns to three good replicas without an operator.
"""
