"""Combines the statuses of nodes into reports, for ``kvorum status`` and the admin page."""
