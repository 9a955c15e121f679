"""Removes tombstones and expired records once no replica needs them."""
