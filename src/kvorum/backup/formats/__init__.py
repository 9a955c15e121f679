"""The formats of the files that make up a backup."""
