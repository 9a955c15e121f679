"""Converts a store that is not open: into another engine, and from the ring layout of old releases.

Both conversions read the rows in key order, and store each record under its table key, with the
checksum that it had. A corrupt row therefore stays corrupt, and the node repairs it as usual. The
write-ahead log and the summary name records by their engine keys, and need no conversion.

- ``engine_copy.py`` copies all rows into another engine. The old engine is never written to.
- ``table_layout.py`` moves the records of the ring layout within their engine.
- ``verification.py`` compares the rows with the Merkle leaves of the store's summary.
- ``room.py`` estimates the disk space that a conversion needs.

The identity file says which engine and layout are valid, and is replaced only after the result has
been verified. A conversion that is interrupted at any point continues at the next start.
``server/disk/start_conversion.py`` decides which conversion a node needs.
"""
