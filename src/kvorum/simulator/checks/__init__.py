"""Checkers for the invariants that must hold during a simulation and after its faults end."""
