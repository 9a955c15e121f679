"""Takes a one-time backup of a running cluster. Start reading at ``create.py``."""
