"""Cluster membership: handshakes between nodes, failure detection and gossip."""
