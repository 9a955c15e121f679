"""Local storage: a memtable and a write-ahead log in front of a pluggable storage engine."""
