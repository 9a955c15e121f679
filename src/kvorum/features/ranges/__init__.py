"""Range reads over sort keys."""
