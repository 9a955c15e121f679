"""Checkers for backups and restores."""
