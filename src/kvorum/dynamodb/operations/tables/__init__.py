"""The operations on tables, and the background work that they start."""
