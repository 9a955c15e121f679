"""The data model and its pure algorithms. This package reads no clock and does no I/O."""
