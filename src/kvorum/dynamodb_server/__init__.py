"""Connects the DynamoDB API (``kvorum.dynamodb``) to HTTP and to the server's event loop."""
