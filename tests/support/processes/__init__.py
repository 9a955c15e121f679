"""Test support for real processes: clusters, load, browsers and installations."""
