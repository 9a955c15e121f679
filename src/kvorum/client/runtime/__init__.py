"""The client's internal interface, ``client.runtime``. It is not part of the API for applications.

A runtime runs requests, and owns the clock, the routes and the connections. Tables, feeds and locks
are built on it, and so are kvorum's own programs, such as backups, triggers and commands.

- ``async_interface.py`` defines ``AsyncRuntime``, from which ``Runtime`` is generated. Both inherit
  the clock, the pauses and the routes from ``base.py``.
- ``turns.py`` has the signals and queues with which threads and tasks wait for each other.
- ``blocking.py`` and ``event_loop.py`` implement them with sockets. ``kvorum.testing`` and the
  simulator have implementations with virtual time.

Threads and tasks never poll for each other. A call of several requests gives each what is left of
its timeout, with a ``CallDeadline`` if it waits, an ``UpdateClock`` if it reads and then writes,
and an ``OutageLimit`` if it may take any time while it advances. A tool retries until it has made
no progress for 60 seconds (``base/retry.py``).
"""
