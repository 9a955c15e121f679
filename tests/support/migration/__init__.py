"""Stand-ins for AWS on loopback, its exports, and an application, to test moves and imports."""
