"""Checkers for clusters with several regions."""
