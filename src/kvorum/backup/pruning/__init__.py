"""Removes expired backups, and the data that only they needed."""
