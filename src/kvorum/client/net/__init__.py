"""Addresses, credentials, sockets and TLS: the client's interface to the operating system."""
