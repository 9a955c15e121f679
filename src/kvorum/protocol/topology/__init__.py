"""Spreads new topologies between running nodes, and fences nodes whose region was declared lost."""
