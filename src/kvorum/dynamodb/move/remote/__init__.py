"""Access to DynamoDB tables at any endpoint, for ``kvorum dynamodb compare`` and ``move``."""
