"""Listings of a table: its keys (``list_keys.py``) and its records (``record_pages.py``).

Records of all tables are interleaved in ring order. A node therefore tracks the ring positions of
each table's keys (``protocol/replicas/table_positions.py``), so that listing, following or dropping
a table can skip the others.
"""
