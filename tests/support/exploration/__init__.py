"""Runs fresh seeds of every kind of simulation, for ``make sim``.

The tests run fixed seeds, so only this package finds the failures that rare seeds cause. Seeds
take turns through the workloads of ``workloads.py``. Each failure is printed with one command that
repeats it.
"""
