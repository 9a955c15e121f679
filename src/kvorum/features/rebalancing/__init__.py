"""Membership changes, and the transfer of partitions that follows them."""
