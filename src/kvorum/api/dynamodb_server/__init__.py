"""Connects the DynamoDB API (``kvorum.api.dynamodb``) to HTTP and to the server's event loop."""
