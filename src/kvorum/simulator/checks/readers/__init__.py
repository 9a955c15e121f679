"""Checkers for listings, range reads, change feeds and ``follow()``."""
