"""Removes tombstones and expired records once no replica needs them.

``reap_rounds.py`` has the protocol. A last-write-wins tombstone stays for at least twice
``max_clock_skew_ms``, so that a later put wins even on a slow clock. An atomic tombstone stays
until its Raft entry is compacted, which normally takes twice ``retry_window_ms``.
"""
