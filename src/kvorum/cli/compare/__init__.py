"""``kvorum dynamodb compare``, which compares two DynamoDB tables at any endpoints."""
