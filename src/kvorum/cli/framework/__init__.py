"""Argument parsing, help, output and error handling, shared by all commands."""
