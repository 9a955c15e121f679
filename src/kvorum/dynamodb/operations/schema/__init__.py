"""DynamoDB's data types and request types, with their validation and encoding."""
