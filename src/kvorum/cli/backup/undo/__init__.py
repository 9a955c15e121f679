"""The command ``kvorum undo``. ``backup/undo/`` explains how it works."""
