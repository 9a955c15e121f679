"""Raft: one replicated log for each group of partitions of the atomic tables."""
