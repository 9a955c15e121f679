"""The client's session: routing, retries and connection state, without any I/O."""
