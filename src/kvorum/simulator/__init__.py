"""A deterministic simulator that runs the real node and client code on virtual time.

A seed generates a plan (``plans``). The plan runs on simulated machines, disks and networks
(``runtime``), where clients send requests (``workloads``) while faults are injected (``faults``)
and checkers verify the guarantees (``checks``). ``run.py`` is the entry point.
"""
