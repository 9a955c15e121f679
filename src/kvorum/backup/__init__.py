"""File-based backups of a running cluster: creation, verification, retention and restore.

``repository.py`` describes a backup location, and is the place to start reading.
"""
