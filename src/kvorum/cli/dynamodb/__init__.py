"""The commands under ``kvorum dynamodb``."""
