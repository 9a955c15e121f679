"""The request path: coordination of gets and puts, and the replicas' side of them.

Four rules make a default read fail rather than miss a write that ``w`` owners have acknowledged:

- A read needs ``r`` owners that have kept their data (``quorum_read.py``).
- Fallback nodes are the last resort of a write (``client/core/partial_reads.py``).
- A read first merges the hints that nodes have announced for the owners (``hint_read.py``).
- A client reads a hinted write through the node that took it (``client/core/hinted_writes.py``).
"""
