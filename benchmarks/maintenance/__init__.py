"""Benchmarks of background and bulk work, such as backups and the drop of a table."""
