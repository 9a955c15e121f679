"""An HTTP/1.1 server without routes, on which the REST, admin and DynamoDB APIs are built."""
