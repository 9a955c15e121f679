"""Writes a backup or a restore point into a cluster. Start reading at ``restore.py``."""
