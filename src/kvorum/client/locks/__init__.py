"""Distributed locks, and the leases on which locks, consumers and triggers are built."""
