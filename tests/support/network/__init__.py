"""Test support for clusters in network namespaces."""
