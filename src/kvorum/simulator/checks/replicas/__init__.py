"""Checkers for the records and hints that nodes store."""
