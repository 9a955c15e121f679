"""The HTTP server, and the APIs on it: REST, DynamoDB and the admin port."""
