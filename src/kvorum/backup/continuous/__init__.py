"""Continuous backups and point-in-time restore. ``rules.py`` says why a restore is correct.

The service polls every node once a second for the end of its write-ahead log. The positions of one
poll are a *restore point*, which has every write that was acknowledged before the poll began, and
none that began after it ended. A restore merges a *base*, an ordinary backup, with the logs up to a
point. Merging is commutative and idempotent, so the logs need no common order.

A point serves a time if it ended by then, and began at most two seconds earlier, on the service's
clock. Other times, and those that occurred twice, are in a *gap*. The service fetches 256 KiB from
a node at a time, so it follows about 2.5 MB per second with a round-trip time of 100 ms.

These modules do the work:

- ``follower.py``: Poll the nodes, and fetch their logs. Polls never overlap, but fetching may lag
  behind them.
- ``batch_builder.py``: Drop the duplicates of other replicas, DynamoDB index entries, and the
  receipts of consumers.
- ``point_judge.py``, ``coverage.py``, ``rules.py``: Decide whether each point can be restored, and
  from which base.
- ``disk_watch.py``, ``losses.py``: Notice lost disks: each node checks that it still has what it
  had synced at the previous poll.
- ``log_builder.py``, ``log_saver.py``: Save a log file every 8 seconds or 1 MiB, and then report
  the latest restorable time.
- ``log_merger.py``: Merge the small log files of each hour.
- ``scrubber.py``: Verify the bases in use and their logs, a part each hour.
- ``timeline.py``: Find the point for a time.
- ``replay.py``, ``overlay.py``: Merge the log into a temporary SQLite file, and stream the base
  past it.

Bases, uploads and pruning run in threads, so that they do not delay the polls. The simulator runs
the same code without threads.

A base is due when the log is as large as the last base, or has 20,000 stored files
(``base_schedule.py``). A log can therefore span weeks, and three things keep it cheap to read:

- Commands list only the log of the newest base and of the requested point. ``backup list`` and a
  full ``verify`` list everything.
- Files are requested in parallel, up to 16 MiB ahead (``stores/parallel.py``).
- A merged file begins with the set of its Merkle tree leaves, so an undo with ``--key`` skips most
  files, as it skips the base's other leaves. If a transaction has locked a selected item at either
  end of the period, the undo reads the whole log to keep that transaction whole.

These alternatives are not used:

- Frequent incremental backups: One changed record copies a whole Merkle tree leaf, and the
  resolution is minutes at best.
- Daily bases that store only changed records: They repeat what the log has, and reading or pruning
  a leaf would depend on a chain of files.
- One-time backups that continue the last log: Nodes would keep logs for a backup that may never
  come, and each backup would depend on all log files since its base. A process that stays alive to
  hold the lease is this service.
- Change feeds and ``follow()``: They cost a replicated receipt for each change, stop without the
  primary region, and give no cut.
- Nodes upload their own logs: Every node needs credentials, every write is stored ``n`` times, and
  a coordinator must still judge completeness.
"""
