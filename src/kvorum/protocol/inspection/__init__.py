"""Diagnostics for operators: node status, the replicas of a key, and request history."""
