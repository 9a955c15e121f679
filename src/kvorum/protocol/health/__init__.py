"""The health of this node's replicas: damage, rollbacks, stale replicas and hung disks.

A checksum within a row proves neither that the row is the newest, nor that another is absent. Each
kind of data therefore has a second witness, whose contradiction starts a repair (``repair.py``):

- Records: RocksDB's own checksums, or else their Merkle leaf (``replicas/read_checks.py``).
- Further reads of atomic tables: a second replica (``features/atomic/raft/cross_checks.py``).
- The node's own state, and the ends of Raft logs: the summary (``storage/expected_rows.py``).
- The end of the write-ahead log: a separate file (``storage/synced_position.py``).
"""
