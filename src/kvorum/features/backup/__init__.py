"""The node's side of backups: serving records, and remembering the last backup."""
