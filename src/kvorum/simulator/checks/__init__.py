"""Checkers for the invariants that must hold during a simulation and after its faults end.

The modules of this folder record the history of a run, and have the checks on which the others
build. Each subfolder has the checkers for one subject.

Besides the survival of acknowledged writes, they check the following:

- After the faults have ended, the cluster accepts writes, all replicas converge, and tombstones are
  removed.
- A call succeeds if the nodes that it needs are healthy, and each error has a cause that explains
  its class (``availability/``).
- No write replaces or hides a write that began after the first one was acknowledged.
  ``requests/write_order.py`` judges this by calls and results alone.
- Every record that needs work at some time has its row in the due index.
- A range that Raft leaders skip without a check contains no live record, even on a damaged disk.
- A refused write is never stored, in any kind of table.
- Each node's request counters match the responses that it sent to clients.
- With several regions, every write that is older than the reported replication lag is in the other
  region, and the lag returns to normal.

Options of ``kvorum simulate`` add workloads, for which the following must hold:

- ``--follow`` (``readers/lost_deliveries.py``): The copies of consumers that crash and hang equal
  the tables in the end.
- ``--feeds`` (``readers/feeds.py``): A consumer receives every change of its table, or an error
  that has a cause.
- ``--backups`` (``backup/backups.py``): A complete backup has all earlier acknowledged writes, and
  can be restored under faults.
- ``--continuous`` (``backup/restore_points.py``, ``backup/default_restore.py``): Each restore point
  matches what clients saw, and a restore never silently skips saved writes. These runs have at most
  six nodes and fewer faults.
- ``--dynamodb`` (``dynamodb/history.py``, ``dynamodb/expiry.py``, ``dynamodb/availability.py``):
  Items are linearizable, transactions are serializable, and indexes and streams match their tables.
  Items expire on time, also under rate limits, and stay available without the table descriptions.
  These runs omit HTTP, and faults that may lose data.
- ``--listings`` (``readers/listings.py``): A listing without a warning has every key that a get
  would have found.
- ``--space`` (``disks/disk_space.py``): Small disks never run out, and no repair makes a node
  refuse writes.
- ``--machines`` (``membership/machines.py``): Losing a machine with several nodes loses no write
  that losing one of three single nodes would keep.
- ``--forgetting`` (``membership/forgetting.py``): Removing dead nodes after ``forget_after_s``
  loses no write that was acknowledged on two disks.
"""
