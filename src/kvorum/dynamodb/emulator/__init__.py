"""What ``kvorum dynamodb`` adds to the DynamoDB API, for developing and testing programs.

The package relies on being the only node, and nothing but that command installs it. ``service.py``
is its HTTP port, and ``routes.py`` passes each call through the parts that are in use:

- ``faults.py`` fails or delays the calls that a test has selected.
- ``item_order.py`` sorts the items of small tables by key.
- ``strict/`` behaves as badly as AWS is allowed to.
- ``trial.py`` and ``undo_log.py`` let a test harness repeat a test with selected behaviors.
- ``table_settings.py`` and ``backups.py`` add operations that deployments need. They store their
  data through ``records.py``.

``control.py`` lets tests configure all this over HTTP, and ``request_headers.py`` for one call.
Calls on the native port, such as those of triggers and imports, never pass through this package.
"""
