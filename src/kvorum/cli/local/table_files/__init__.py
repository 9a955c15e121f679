"""Reads the DynamoDB tables that the files of other tools define, for ``--load``."""
