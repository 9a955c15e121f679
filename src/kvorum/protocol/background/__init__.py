"""Runs background work, such as anti-entropy, without delaying requests much."""
