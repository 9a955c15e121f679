"""The node's side of backups: serving and restoring records, and remembering the last backup."""
