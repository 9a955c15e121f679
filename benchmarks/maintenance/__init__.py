"""Benchmarks of background and bulk work, such as anti-entropy, backups and imports."""
