"""Checkers for the status and removal of members, and machines with several nodes."""
