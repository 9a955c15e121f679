"""Loads the DynamoDB tables that files define, for ``--load`` and the fixture (``loading.py``)."""
