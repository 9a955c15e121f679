"""The built-in storage engines, which implement the interface in ``storage/engine.py``."""
