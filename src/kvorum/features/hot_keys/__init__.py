"""Finds the busiest keys and tables, for ``kvorum top`` and the admin page."""
