"""Measuring the load, and deciding how many nodes it needs."""
