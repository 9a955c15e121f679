"""The stored costs of everyday operations, as the simulator counts them.

``make costs`` measures the operations and rewrites ``stored.txt``, and CI fails if a count differs
from that file. ``docs/internals/testing.md`` explains the columns.

To add an operation, write a function in one of the ``*_operations.py`` modules, and state the least
that it needs. Each operation runs in its own copy of one prepared cluster (``cluster.py``), so
its counts do not depend on the other operations.
"""
