"""Reverts the writes of a period in a running cluster, for ``kvorum undo``.

``period.py`` chooses the two restore points that surround the period. ``reverter.py`` takes each
key whose contents differ between them, reads the key, and writes the earlier contents unless the
key was written again. ``later_writes.py`` finds the writes that a read does not show.
``native_tables.py`` builds the writes for each kind of table.

An undo stores no progress. Every decision follows from the backup and the live key, each key
changes in a single write, and two attempts of that write have the effect of one. The command can
therefore be killed and repeated at any moment, also on another machine.
"""
