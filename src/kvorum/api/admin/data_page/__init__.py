"""The request handlers with which the data page lists and edits records and items."""
