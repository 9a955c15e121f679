"""The faults and operator actions that a simulation injects."""
