"""Connects the operations of the DynamoDB API to HTTP and to the server's event loop."""
