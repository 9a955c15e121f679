"""The soak test, which runs all features together on real nodes for a long time, with faults."""
