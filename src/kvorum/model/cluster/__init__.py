"""The topology of a cluster: members, regions and the ring."""
