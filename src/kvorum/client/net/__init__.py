"""Addresses, credentials, sockets and TLS: the client's contact with the operating system."""
