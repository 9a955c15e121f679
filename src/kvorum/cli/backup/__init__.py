"""The commands ``kvorum backup``, ``kvorum restore`` and ``kvorum undo``."""
