"""``kvorum import``: reads CSV and JSON files, and writes their rows to a table."""
