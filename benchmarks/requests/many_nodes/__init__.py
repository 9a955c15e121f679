"""The cost of one cluster of many nodes, compared with independent clusters of three."""
