"""Benchmarks of the cost of single requests."""
