"""The data directory, and the storage engines in it."""
