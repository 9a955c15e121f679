"""Nodes and peers without sockets or clocks, for unit tests."""
