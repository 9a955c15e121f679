"""The stored costs of everyday operations, as the simulator counts them.

``make costs`` measures the operations and rewrites ``stored.txt``, and CI fails if a count differs
from that file. The columns are explained below.

To add an operation, write a function in one of the ``*_operations.py`` modules, and state the least
that it needs. Each operation runs in its own copy of one prepared cluster (``cluster.py``), so
its counts do not depend on the other operations.

The cluster has three nodes with default settings, 1,024 partitions and 11,000 flushed records, of
which 3,000 share three keys. A network hop takes 0.25 ms, a sync 2 ms, and a message 0.04 ms. The
columns count, for one operation and all nodes:

- ms: The virtual time for which the user waits. Maintenance ends when the status check would pass.
- messages, bytes: The frames that nodes receive, and the bytes that nodes and clients send.
- syncs: The syncs of files and directories, and the commits of engines.
- read: The rows that engines return, or one for a search that finds nothing. Caches do not count.
- written, Raft: The rows that are appended to write-ahead logs, and the Raft entries among them.
- timers, loops: Timer callbacks, and event loop iterations, which the CPU time usually follows.

Counting continues for 150 seconds after the operation, or for 11 minutes after a write to an index
or a transaction. The work of idle nodes is subtracted, so a count can be slightly negative. Never
leave work out of a count.
"""
