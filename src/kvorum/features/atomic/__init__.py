"""Atomic tables: linearizable tables with one value per key, replicated with Raft."""
