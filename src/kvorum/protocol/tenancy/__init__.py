"""Keeps the users of a shared cluster from harming each other."""
