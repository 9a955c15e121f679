"""Simulated time, machines, disks and networks."""
