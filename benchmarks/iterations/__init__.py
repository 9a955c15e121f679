"""The CPU time and the waits of each iteration of a node's event loop, during each job."""
