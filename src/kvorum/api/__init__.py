"""The HTTP server, and two APIs on it: REST and the admin port."""
