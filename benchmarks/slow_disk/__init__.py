"""Restarts, scans and background work on an imitated cloud volume."""
