"""Checkers for damaged, full and rolled-back disks."""
