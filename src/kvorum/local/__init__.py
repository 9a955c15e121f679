"""Starts clusters on this machine and generates load, for the commands, tests and experiments."""
