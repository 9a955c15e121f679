"""How DynamoDB tables, indexes and locks are stored in kvorum's atomic tables."""
