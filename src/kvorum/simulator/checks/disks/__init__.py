"""Checkers for damaged, full and rolled-back disks, and the layout of their files."""
