"""Reads CSV and JSON files, and writes their rows to a table. ``run.py`` is the entry point."""
