"""``kvorum import``: reads files and other stores, and writes their rows to a table."""
