"""Benchmarks of bulk work on large nodes."""
