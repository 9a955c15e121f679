"""Parses and evaluates DynamoDB's condition, update and projection expressions."""
