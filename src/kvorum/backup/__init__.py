"""File-based backups of a running cluster: creation, verification, retention and restore."""
