"""Runs a cluster as a Kubernetes StatefulSet, without an operator.

Each pod's main process is a supervisor (``supervisor.py``) that runs ``kvorum serve`` as its child.
It prepares the data directory (``data_directory.py``), makes the members follow the replica count
(``membership.py``), and delays a shutdown until the cluster can spare the node (``stop_gate.py``).
Every decision is derived from the current topology and Kubernetes objects, so a missed event or a
crash does no harm. The Helm chart also has a Job, which runs ``upgrade_guards.py``,
``bootstrap.py`` and ``sizing.py``.
"""
