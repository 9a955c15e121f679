"""Certificates and the TLS transport."""
