"""Benchmarks of kvorum. README.md describes the method and the results."""
