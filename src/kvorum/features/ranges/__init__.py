"""Range reads over sort keys, and watches that wait for a key to change."""
