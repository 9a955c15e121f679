"""Simulated clients, which record what they observe for the checkers."""
