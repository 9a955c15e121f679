"""Single requests, and operations that consist of several requests."""
