"""Placement: plans which members own which partitions, and evaluates such plans."""
