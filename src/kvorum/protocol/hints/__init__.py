"""Hinted handoff: stores, delivers and evicts the records kept for unavailable owners."""
