"""Checkers for the DynamoDB API."""
