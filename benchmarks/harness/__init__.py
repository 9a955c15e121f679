"""Clusters, load generators and result files, shared by the benchmarks."""
